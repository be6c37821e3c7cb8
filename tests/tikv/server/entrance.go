package server

import (
	"fmt"
	"net"

	"github.com/pingcap/kvproto/pkg/keyspacepb"
	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
)

// entrance is an address of PD and of each store. A cluster has two, so that some clients can lose a store which others
// still reach.
type entrance struct {
	pd string
	// stores are by their ids.
	stores map[uint64]listening
}

type listening struct {
	address string
	// stop ends the listener and its connections for good.
	stop func()
}

func storeName(id uint64) string { return fmt.Sprintf("store-%d", id) }

func (s *Server) serveEntrance(stores []uint64, pdAddress string) (*entrance, error) {
	e := &entrance{stores: map[uint64]listening{}}
	for _, id := range stores {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, fmt.Errorf("store %d: %w", id, err)
		}
		g := s.newGRPC()
		tikvpb.RegisterTikvServer(g, &store{cluster: s.cluster, name: storeName(id)})
		e.stores[id] = listening{address: listener.Addr().String(), stop: g.Stop}
		s.run(func() error { return g.Serve(listener) })
	}
	listener, err := net.Listen("tcp", pdAddress)
	if err != nil {
		return nil, fmt.Errorf("PD: %w", err)
	}
	e.pd = listener.Addr().String()
	g := s.newGRPC()
	pdpb.RegisterPDServer(g, &pd{cluster: s.cluster, entrance: e, url: s.scheme() + e.pd})
	keyspacepb.RegisterKeyspaceServer(g, &keyspacepb.UnimplementedKeyspaceServer{})
	s.run(func() error { return g.Serve(listener) })
	return e, nil
}

// described is the store as those are told of it who come in here.
func (e *entrance) described(store *metapb.Store) *metapb.Store {
	told := *store
	told.Address = e.stores[store.Id].address
	return &told
}

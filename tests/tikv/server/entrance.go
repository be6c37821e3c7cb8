package server

import (
	"cmp"
	"errors"
	"fmt"
	"io"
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
	// url is that of PD, as clients are told.
	url    string
	faults *faults
	// stores are by their ids.
	stores map[uint64]listening
}

type listening struct {
	address, advertised string
	// stop ends the listener and its connections for good.
	stop func()
}

func (s *Server) serveEntrance(pdAddress, advertiseHost string) (*entrance, error) {
	e := &entrance{faults: &s.faults, stores: map[uint64]listening{}}
	for id, store := range s.backend.storeServers() {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, fmt.Errorf("store %d: %w", id, err)
		}
		g := s.newGRPC()
		tikvpb.RegisterTikvServer(g, store)
		e.stores[id] = listening{address: listener.Addr().String(), advertised: advertised(listener, advertiseHost), stop: g.Stop}
		s.run(func() error { return g.Serve(listener) })
	}
	listener, err := net.Listen("tcp", pdAddress)
	if err != nil {
		return nil, fmt.Errorf("PD: %w", err)
	}
	e.pd = listener.Addr().String()
	e.url = s.scheme() + advertised(listener, advertiseHost)
	g := s.newGRPC()
	pdpb.RegisterPDServer(g, s.backend.pdServer(e))
	keyspacepb.RegisterKeyspaceServer(g, &keyspacepb.UnimplementedKeyspaceServer{})
	s.servePD(listener, g)
	return e, nil
}

// advertised is the listener's address, on another host if one is named.
func advertised(listener net.Listener, host string) string {
	own, port, _ := net.SplitHostPort(listener.Addr().String())
	return net.JoinHostPort(cmp.Or(host, own), port)
}

// described is the store as those are told of it who come in here.
func (e *entrance) described(store *metapb.Store) *metapb.Store {
	told := *store
	told.Address = e.stores[store.Id].advertised
	return &told
}

// unknown is PD's answer for a store that it has not, or no more; nil for any other.
func (e *entrance) unknown(id, cluster uint64) *pdpb.GetStoreResponse {
	_, removed := e.faults.removed.Load(id)
	if _, there := e.stores[id]; there && !removed {
		return nil
	}
	refusal := &pdpb.Error{Type: pdpb.ErrorType_UNKNOWN, Message: fmt.Sprintf("invalid store ID %d, not found", id)}
	return &pdpb.GetStoreResponse{Header: &pdpb.ResponseHeader{ClusterId: cluster, Error: refusal}}
}

// members are those of PD, as those are told of them who come in here.
func (e *entrance) members(header *pdpb.ResponseHeader) *pdpb.GetMembersResponse {
	url := []string{e.url}
	member := &pdpb.Member{Name: "pd", MemberId: 1, PeerUrls: url, ClientUrls: url}
	members := []*pdpb.Member{member}
	if follower := e.faults.follower.Load(); follower != nil {
		members = append(members, &pdpb.Member{Name: "follower", MemberId: 2, ClientUrls: []string{*follower}})
	}
	return &pdpb.GetMembersResponse{Header: header, Members: members, Leader: member, EtcdLeader: member}
}

// giveTimestamps answers a stream's requests one by one, until it ends or is silenced.
func (e *entrance) giveTimestamps(stream pdpb.PD_TsoServer, answer func(*pdpb.TsoRequest) (*pdpb.TsoResponse, error)) error {
	silenced := e.faults.silenced.Load()
	for {
		request, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if silenced != e.faults.silenced.Load() {
			continue
		}
		e.faults.count("Tso")
		response, err := answer(request)
		if err == nil {
			err = stream.Send(response)
		}
		if err != nil {
			return err
		}
	}
}

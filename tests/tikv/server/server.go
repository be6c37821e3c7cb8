package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// What one message may hold: TiKV's own limits (server.max-grpc-send-msg-len is 10 MiB), and above what clients send.
const (
	sentBytesMax     = 10 << 20
	receivedBytesMax = 128 << 20
)

// Options say where a cluster listens and what it begins with.
type Options struct {
	// Stores is the number of TiKV stores, each with a listener of its own; at least 1.
	Stores int
	// PDAddr is where PD listens. Port 0 takes a free one; so do the stores, always.
	PDAddr string
	// AdminAddr is where the side door listens.
	AdminAddr string
	// Data is a directory that keeps the records over a kill; empty keeps them in memory. Regions and PD's clock are
	// not kept: after a start there is one region, and a clock that was moved is back at the machine's time.
	Data string
	// TLS is a directory for the files that a client needs (ca.pem, cert.pem, key.pem), which are made anew. With it, PD
	// and the stores take clients with such a certificate only; without it, everything is in the clear.
	TLS string
	// Splits are keys that regions begin at.
	Splits []string
	// InFrontOf is the address of a member of a real cluster's PD, in the clear. Calls are passed on to that cluster, and nothing
	// is stored here.
	InFrontOf string
	// RealPD and RealTikv are the paths of the real programs. Calls are passed on to a new cluster of them, with its files in Data.
	RealPD, RealTikv string
	// AdvertiseHost is what PD names instead of the host that it and the stores listen on; the ports stay.
	AdvertiseHost string
	// ReplicationTime is how long each prewrite and commit waits before it is carried out, as for a quorum of replicas.
	ReplicationTime time.Duration
}

// backend carries out the calls that no fault has stopped: a [cluster], a [front] or a [private] one.
type backend interface {
	// storeServers answer as the stores, by ids that an [entrance] knows them by.
	storeServers() map[uint64]tikvpb.TikvServer
	// pdServer answers as PD to those who come in there.
	pdServer(at *entrance) pdpb.PDServer
	// region is the id of the one that holds the key.
	region(ctx context.Context, key []byte) (uint64, error)
	// split has a region begin at the key, and returns its id. If it is new, another store leads it.
	split(ctx context.Context, key []byte) (uint64, error)
	// leader is the store that leads the region.
	leader(region uint64) (uint64, error)
	// transfer has the next store lead it.
	transfer(region uint64) error
	// advance returns when PD's clock is so much further.
	advance(by time.Duration) error
	// reset has PD give no timestamp below this one any more.
	reset(ctx context.Context, timestamp uint64) error
	// stats is of the regions between these keys, which are in the form of [regionKey]. An empty end is none.
	stats(ctx context.Context, start, end []byte) (regionStats, error)
	close()
}

// exclusive is a [backend] without other users, whom these would harm or who would spoil them.
type exclusive interface {
	// stand puts PD's clock ahead of its machine's by this length, so that it stands still for as long.
	stand(ctx context.Context, length time.Duration) error
	// safePoint is the timestamp below which old versions may be forgotten.
	safePoint(ctx context.Context) (uint64, error)
	// awaitCollection returns when they are.
	awaitCollection(ctx context.Context) error
	// answerOn adds its own requests to the side door.
	answerOn(mux *http.ServeMux)
}

// Server is a running cluster.
type Server struct {
	// PDAddr is what clients are given.
	PDAddr string
	// AdminAddr is where the side door is.
	AdminAddr string
	// StoreAddrs are where the stores listen.
	StoreAddrs []string

	backend backend
	faults  faults
	// first is where clients come in as a rule.
	first, second *entrance

	tls     *tls.Config
	grpc    []*grpc.Server
	http    []*http.Server
	serving sync.WaitGroup
	failed  chan error
}

// Start begins to serve. When it returns, every address answers.
func Start(options Options) (*Server, error) {
	if options.Stores < 1 {
		return nil, errors.New("a cluster needs at least one store")
	}
	s := &Server{faults: faults{counts: map[string]int64{}, replicationTime: options.ReplicationTime}, failed: make(chan error, 1)}
	var err error
	if options.TLS != "" {
		if s.tls, err = makeTLS(options.TLS); err != nil {
			return nil, err
		}
	}
	if s.backend, err = newBackend(options); err != nil {
		return nil, err
	}
	if err := s.listen(options); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func newBackend(options Options) (backend, error) {
	isPrivate := options.RealPD != "" || options.RealTikv != ""
	switch {
	case isPrivate && options.InFrontOf != "":
		return nil, errors.New("calls go to a cluster that is there or to a new one, not to both")
	case isPrivate:
		return newPrivate(options)
	case options.InFrontOf == "":
		return newCluster(options.Data, options.Stores)
	case options.Data != "":
		return nil, errors.New("in front of another cluster no data is kept")
	}
	return newFront(options.InFrontOf, options.Stores)
}

func (s *Server) listen(options Options) (err error) {
	for _, key := range options.Splits {
		if _, err := s.backend.split(context.Background(), []byte(key)); err != nil {
			return err
		}
	}
	if s.second, err = s.serveEntrance("127.0.0.1:0", ""); err != nil {
		return err
	}
	if s.first, err = s.serveEntrance(options.PDAddr, options.AdvertiseHost); err != nil {
		return err
	}
	s.PDAddr = s.first.pd
	for _, store := range s.first.stores {
		s.StoreAddrs = append(s.StoreAddrs, store.address)
	}
	return s.serveAdmin(options.AdminAddr)
}

// Failed yields the error of a listener that ended by itself.
func (s *Server) Failed() <-chan error { return s.failed }

// Close ends every connection and waits for the listeners to end.
func (s *Server) Close() {
	for _, g := range s.grpc {
		g.Stop()
	}
	for _, h := range s.http {
		_ = h.Close()
	}
	s.serving.Wait()
	s.backend.close()
}

func (s *Server) serveAdmin(address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("admin: %w", err)
	}
	s.AdminAddr = listener.Addr().String()
	admin := &http.Server{Handler: s.sideDoor()}
	s.http = append(s.http, admin)
	s.run(func() error { return unlessClosed(admin.Serve(listener)) })
	return nil
}

func (s *Server) newGRPC() *grpc.Server {
	secure := insecure.NewCredentials()
	if s.tls != nil {
		secure = credentials.NewTLS(s.tls)
	}
	g := grpc.NewServer(
		grpc.Creds(secure),
		grpc.MaxRecvMsgSize(receivedBytesMax),
		grpc.MaxSendMsgSize(sentBytesMax),
		grpc.UnaryInterceptor(s.faults.intercept),
		grpc.StreamInterceptor(s.faults.interceptStream),
	)
	s.grpc = append(s.grpc, g)
	return g
}

func (s *Server) scheme() string {
	if s.tls != nil {
		return "https://"
	}
	return "http://"
}

func (s *Server) run(serve func() error) {
	s.serving.Go(func() {
		if err := serve(); err != nil {
			select {
			case s.failed <- err:
			default: // Only the first counts.
			}
		}
	})
}

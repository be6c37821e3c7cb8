package server

import (
	"context"
	"math"
	"path"
	"sync"

	"github.com/pingcap/kvproto/pkg/pdpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// gcWorker is the service that PD always has: whoever advances the safe point of the cluster.
const gcWorker = "gc_worker"

// safePoints are what PD keeps about garbage collection: how far the cluster was told to forget, and how far each
// service allows it.
type safePoints struct {
	mu       sync.Mutex
	safe     uint64
	services map[string]servicePoint
	// asPD9 has gcWorker wait for the other services and never go back, as from PD 9.0 on. Before, it does both.
	asPD9 bool
	// oldest is the lowest start of a transaction that may have left records.
	oldest uint64
}

// written notes that a transaction writes.
func (p *safePoints) written(start uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.oldest = min(p.oldest, start)
}

type servicePoint struct {
	safe uint64
	// expires is in PD's seconds.
	expires int64
}

// least is the lowest safe point that is in force, and whose. As in PD, gcWorker is made when it is missing.
func (p *safePoints) least(now int64) (string, servicePoint) {
	if p.services == nil {
		p.services = map[string]servicePoint{}
	}
	name, least := "", servicePoint{safe: math.MaxUint64}
	for service, point := range p.services {
		if point.expires < now {
			delete(p.services, service)
		} else if point.safe < least.safe {
			name, least = service, point
		}
	}
	if _, there := p.services[gcWorker]; there {
		return name, least
	}
	first := servicePoint{expires: math.MaxInt64}
	if name != "" {
		first.safe = least.safe
	}
	p.services[gcWorker] = first
	return gcWorker, first
}

func (s *pd) GetGCSafePoint(context.Context, *pdpb.GetGCSafePointRequest) (*pdpb.GetGCSafePointResponse, error) {
	s.cluster.gc.mu.Lock()
	defer s.cluster.gc.mu.Unlock()
	return &pdpb.GetGCSafePointResponse{Header: header(), SafePoint: s.cluster.gc.safe}, nil
}

// UpdateGCSafePoint moves the cluster's safe point, never back, and forgets at once all that TiKV may forget from then
// on: the worst case for a reader below it, who misses keys without an error.
func (s *pd) UpdateGCSafePoint(
	_ context.Context, r *pdpb.UpdateGCSafePointRequest,
) (*pdpb.UpdateGCSafePointResponse, error) {
	p := &s.cluster.gc
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.GetSafePoint() > p.safe {
		if err := s.cluster.collect(r.GetSafePoint()); err != nil {
			return &pdpb.UpdateGCSafePointResponse{Header: refused(err.Error()), NewSafePoint: p.safe}, nil
		}
		p.safe = r.GetSafePoint()
	}
	return &pdpb.UpdateGCSafePointResponse{Header: header(), NewSafePoint: p.safe}, nil
}

// collect forgets what is not needed from a safe point on. Whoever calls it holds the lock of the safe points.
func (c *cluster) collect(safe uint64) error {
	// All calls wait meanwhile, 2 s for 150,000 pods: not for the first safe points of a store, which are older than it is.
	if safe < c.gc.oldest {
		return nil
	}
	// A lock below the safe point is the mistake that this finds: the store refuses to collect over it.
	return c.client.MvccStore.GC(nil, nil, safe)
}

// UpdateServiceGCSafePoint registers how far a service allows to forget, and answers with the least of all. As for PD,
// its name is a path.
func (s *pd) UpdateServiceGCSafePoint(
	_ context.Context, r *pdpb.UpdateServiceGCSafePointRequest,
) (*pdpb.UpdateServiceGCSafePointResponse, error) {
	p, now, service := &s.cluster.gc, s.cluster.clock.seconds(), path.Clean(string(r.GetServiceId()))
	p.mu.Lock()
	defer p.mu.Unlock()
	name, least := p.least(now)
	point := servicePoint{safe: r.GetSafePoint(), expires: int64(math.MaxInt64)}
	if r.GetTTL() < math.MaxInt64-now {
		point.expires = now + r.GetTTL()
	}
	switch {
	case service == gcWorker && r.GetTTL() != math.MaxInt64:
		return &pdpb.UpdateServiceGCSafePointResponse{Header: refused("gc_worker must not expire")}, nil
	case p.asPD9:
		var err error
		if name, least, err = p.updateAsPD9(service, point, r.GetTTL() <= 0); err != nil {
			return nil, err
		}
	case r.GetTTL() <= 0:
		delete(p.services, service)
		name, least = p.least(now)
	case r.GetSafePoint() >= least.safe:
		// One that allows less than all others already do would come too late, and is not taken.
		p.services[service] = point
		name, least = p.least(now)
	}
	ttl := least.expires
	if ttl != math.MaxInt64 {
		ttl -= now
	}
	return &pdpb.UpdateServiceGCSafePointResponse{
		Header: header(), ServiceId: []byte(name), TTL: ttl, MinSafePoint: least.safe,
	}, nil
}

// updateAsPD9 registers as PD's CompatibleUpdateServiceGCSafePoint does, and returns what that names the least.
func (p *safePoints) updateAsPD9(service string, point servicePoint, goes bool) (string, servicePoint, error) {
	worker := p.services[gcWorker]
	if service != gcWorker {
		if goes {
			delete(p.services, service)
		} else if point.safe >= worker.safe {
			p.services[service] = point
		}
		return gcWorker, worker, nil
	}
	if point.safe < worker.safe {
		return "", servicePoint{}, status.Errorf(codes.Unknown,
			"trying to update txn safe point to a smaller value, current value: %d, given: %d", worker.safe, point.safe)
	}
	name := gcWorker
	for other, barrier := range p.services {
		if other != gcWorker && barrier.safe < point.safe {
			name, point.safe = other, barrier.safe
		}
	}
	p.services[gcWorker] = point
	return name, point, nil
}

package server

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
)

// splitPause is how long a split waits before it asks PD again, which hears of it from TiKV a little later.
const splitPause = 10 * time.Millisecond

// front is the [backend] that passes calls on to a real cluster.
//
// Its stores are stand-ins. Each region has one of them, which clients are told is its leader, and which passes its calls on to
// the real leader. So a store can be stopped and a region transferred whatever stores the cluster has, and its other users
// notice nothing. The id under which a client knows a store names both (see [front.disguised]).
type front struct {
	real *upstream
	// standIns is how many there are; their ids begin at 0.
	standIns uint64

	mu sync.Mutex
	// standInOf has that of each region; 0 for those that it does not have.
	standInOf map[uint64]uint64
}

func newFront(pd string, standIns int) (*front, error) {
	real, err := connect(pd)
	if err != nil {
		return nil, fmt.Errorf("the cluster at %s: %w", pd, err)
	}
	return &front{real: real, standIns: uint64(standIns), standInOf: map[uint64]uint64{}}, nil
}

func (f *front) storeServers() map[uint64]tikvpb.TikvServer {
	servers := map[uint64]tikvpb.TikvServer{}
	for id := range f.standIns {
		servers[id] = &standIn{front: f, id: id}
	}
	return servers
}

func (f *front) pdServer(at *entrance) pdpb.PDServer { return &frontPD{front: f, entrance: at} }

// advance waits: timestamps of the future would stay in the cluster, and harm its other users.
func (f *front) advance(by time.Duration) error {
	if by > upstreamTime {
		return fmt.Errorf("the clock of a PD that others use is not moved, and %v is too long to wait for", by)
	}
	time.Sleep(by)
	return nil
}

func (f *front) reset(ctx context.Context, timestamp uint64) error {
	request, err := json.Marshal(resetRequest{Timestamp: timestamp})
	if err == nil {
		_, err = askHTTP(ctx, http.MethodPost, "http://"+f.real.toPD.Target()+resetPath, request)
	}
	return err
}

func (f *front) stats(ctx context.Context, start, end []byte) (stats regionStats, _ error) {
	query := url.Values{"start_key": {string(start)}, "end_key": {string(end)}}.Encode()
	answer, err := askHTTP(ctx, http.MethodGet, "http://"+f.real.toPD.Target()+statsPath+"?"+query, nil)
	if err == nil {
		err = json.Unmarshal([]byte(answer), &stats)
	}
	return stats, err
}

func (f *front) close() { f.real.close() }

func (f *front) leader(region uint64) (uint64, error) { return f.standIn(region), nil }

func (f *front) transfer(region uint64) error {
	f.assign(region, f.standIn(region)+1)
	return nil
}

func (f *front) standIn(region uint64) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.standInOf[region]
}

func (f *front) assign(region, standIn uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.standInOf[region] = standIn % f.standIns
}

// disguised is a real peer of the region as clients are told of it. nil stays nil: nobody leads.
func (f *front) disguised(region uint64, peer *metapb.Peer) *metapb.Peer {
	if peer == nil {
		return nil
	}
	told := *peer
	told.StoreId = peer.StoreId*f.standIns + f.standIn(region)
	return &told
}

// undisguised takes the id apart under which a client knows a store.
func (f *front) undisguised(store uint64) (real, standIn uint64) {
	return store / f.standIns, store % f.standIns
}

func (f *front) region(ctx context.Context, key []byte) (uint64, error) {
	found, err := f.real.pd.GetRegion(ctx, f.real.about(key))
	return found.GetRegion().GetId(), err
}

// split returns when PD names a leader on either side of the key. In TiKV it is the right one that keeps the id.
func (f *front) split(ctx context.Context, key []byte) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, upstreamTime)
	defer cancel()
	var cut *metapb.Region
	for ; ctx.Err() == nil; time.Sleep(splitPause) {
		right, err := f.real.pd.GetRegion(ctx, f.real.about(key))
		if err != nil || right.Leader.GetId() == 0 {
			continue
		}
		if !bytes.Equal(right.Region.StartKey, regionKey(key)) {
			cut = right.Region
			f.askToSplit(ctx, right, key)
			continue
		}
		if cut == nil {
			return right.Region.Id, nil
		}
		if left, err := f.real.pd.GetPrevRegion(ctx, f.real.about(key)); err == nil && left.Leader.GetId() != 0 {
			before := f.standIn(cut.Id)
			f.assign(left.Region.Id, before)
			f.assign(right.Region.Id, before+1)
			return right.Region.Id, nil
		}
	}
	return 0, fmt.Errorf("no region begins at %q: %w", key, ctx.Err())
}

// askToSplit asks the region's leader. Whether it has done so is for PD to say: others split, too.
func (f *front) askToSplit(ctx context.Context, region *pdpb.GetRegionResponse, key []byte) {
	store, err := f.real.store(ctx, region.Leader.StoreId)
	if err != nil {
		return
	}
	_, _ = tikvpb.NewTikvClient(store).SplitRegion(ctx, &kvrpcpb.SplitRegionRequest{
		Context:   &kvrpcpb.Context{RegionId: region.Region.Id, RegionEpoch: region.Region.RegionEpoch, Peer: region.Leader},
		SplitKeys: [][]byte{key},
	})
}

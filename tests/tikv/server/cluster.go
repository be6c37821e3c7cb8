package server

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"github.com/tikv/client-go/v2/testutils"
	"github.com/tikv/client-go/v2/util/codec"
)

// cluster is the [backend] in this process: what all its stores and PD share.
type cluster struct {
	client  *testutils.MockClient
	regions *testutils.MockCluster
	stores  []uint64
	clock   clock
	gc      safePoints
	locked  lockedKeys
	sizes   sizes
}

func newCluster(data string, stores int) (*cluster, error) {
	// What cannot be read is told of by who opens it.
	files, _ := os.ReadDir(data)
	client, regions, _, err := testutils.NewMockTiKV(data, nil)
	if err != nil {
		return nil, fmt.Errorf("opening the data: %w", err)
	}
	c := &cluster{client: client, regions: regions, sizes: sizes{bytes: map[uint64]int{}}}
	if len(files) == 0 {
		c.gc.oldest = math.MaxUint64
	}
	if err := c.locked.load(client.MvccStore); err != nil {
		return nil, err
	}
	c.stores, _, _, _ = testutils.BootstrapWithMultiStores(regions, stores)
	for _, id := range c.stores {
		// client-go finds a store by this; what clients are told is up to their entrance.
		regions.UpdateStoreAddr(id, storeName(id))
	}
	return c, nil
}

func storeName(id uint64) string { return fmt.Sprintf("store-%d", id) }

func (c *cluster) storeServers() map[uint64]tikvpb.TikvServer {
	servers := map[uint64]tikvpb.TikvServer{}
	for _, id := range c.stores {
		servers[id] = &store{cluster: c, name: storeName(id)}
	}
	return servers
}

func (c *cluster) pdServer(at *entrance) pdpb.PDServer { return &pd{cluster: c, entrance: at} }

func (c *cluster) advance(by time.Duration) error {
	c.clock.advance(by.Milliseconds())
	return nil
}

func (c *cluster) reset(_ context.Context, timestamp uint64) error {
	return c.clock.reset(timestamp)
}

func (c *cluster) stand(ctx context.Context, length time.Duration) error {
	now, _ := c.clock.take(1)
	return c.reset(ctx, timestampAt(now+length.Milliseconds()))
}

func (c *cluster) safePoint(context.Context) (uint64, error) {
	c.gc.mu.Lock()
	defer c.gc.mu.Unlock()
	return c.gc.safe, nil
}

// awaitCollection has nothing to wait for: see [pd.UpdateGCSafePoint].
func (c *cluster) awaitCollection(context.Context) error { return nil }

func (c *cluster) close() {}

// regionKey is the form in which regions and PD know a key of a transaction.
func regionKey(key []byte) []byte {
	if len(key) == 0 {
		return key
	}
	return codec.EncodeBytes(nil, key)
}

// within is the part of a range of keys that lies in the region. An empty end is none.
func within(region *metapb.Region, start, end []byte) ([]byte, []byte) {
	// An empty border is no encoded key, and stays empty.
	_, first, _ := codec.DecodeBytes(region.GetStartKey(), nil)
	_, behind, _ := codec.DecodeBytes(region.GetEndKey(), nil)
	if bytes.Compare(first, start) > 0 {
		start = first
	}
	if len(end) == 0 || len(behind) > 0 && bytes.Compare(behind, end) < 0 {
		end = behind
	}
	return start, end
}

func (c *cluster) region(_ context.Context, key []byte) (uint64, error) {
	region, _, _, _ := c.regions.GetRegionByKey(regionKey(key))
	return region.Id, nil
}

func (c *cluster) split(_ context.Context, key []byte) (uint64, error) {
	at := regionKey(key)
	region, _, _, _ := c.regions.GetRegionByKey(at)
	if bytes.Equal(region.StartKey, at) {
		return region.Id, nil
	}
	peers := c.regions.AllocIDs(len(region.Peers))
	leader := peers[len(c.regions.GetAllRegions())%len(peers)]
	return c.regions.SplitRaw(region.Id, c.regions.AllocID(), at, peers, leader).Id, nil
}

func (c *cluster) leader(id uint64) (uint64, error) {
	peers, leader, err := c.peers(id)
	if err != nil {
		return 0, err
	}
	return peers[leader].StoreId, nil
}

func (c *cluster) transfer(id uint64) error {
	peers, leader, err := c.peers(id)
	if err == nil {
		c.regions.ChangeLeader(id, peers[(leader+1)%len(peers)].Id)
	}
	return err
}

// peers are those of a region, and which of them leads.
func (c *cluster) peers(id uint64) ([]*metapb.Peer, int, error) {
	region, leader := c.regions.GetRegion(id)
	for i, peer := range region.GetPeers() {
		if peer.Id == leader {
			return region.Peers, i, nil
		}
	}
	return nil, 0, fmt.Errorf("there is no region %d", id)
}

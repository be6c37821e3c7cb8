package server

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/tikv/client-go/v2/testutils"
	"github.com/tikv/client-go/v2/util/codec"
)

// cluster is what all stores and PD share.
type cluster struct {
	client  *testutils.MockClient
	regions *testutils.MockCluster
	clock   clock
	gc      safePoints
	faults  faults
	// first is where clients come in as a rule.
	first, second *entrance
	// follower is the URL of a second member of PD, if one was named.
	follower atomic.Pointer[string]
	// silenced counts how often the streams that give timestamps fell silent. Later ones speak.
	silenced atomic.Int64
	// asyncKeys has the keys whose locks are listed as those of async commits, which are declined here.
	asyncKeys sync.Map
}

func newCluster(client *testutils.MockClient, regions *testutils.MockCluster) *cluster {
	return &cluster{client: client, regions: regions, faults: faults{counts: map[string]int64{}}}
}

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

// split cuts the region that holds key, so that one begins there. The leader of the new one is on the next store.
func (c *cluster) split(key []byte) *metapb.Region {
	at := regionKey(key)
	region, _, _, _ := c.regions.GetRegionByKey(at)
	if bytes.Equal(region.StartKey, at) {
		return region
	}
	peers := c.regions.AllocIDs(len(region.Peers))
	leader := peers[len(c.regions.GetAllRegions())%len(peers)]
	return c.regions.SplitRaw(region.Id, c.regions.AllocID(), at, peers, leader)
}

// stop ends the store that leads the region, for who comes in at this entrance. PD names it until the region is
// transferred. false: there is no such region.
func (c *cluster) stop(id uint64, at *entrance) bool {
	region, leader := c.regions.GetRegion(id)
	if region == nil {
		return false
	}
	for _, peer := range region.Peers {
		if peer.Id == leader {
			at.stores[peer.StoreId].stop()
		}
	}
	return true
}

// transfer makes the region's next peer its leader. false: there is no such region.
func (c *cluster) transfer(id uint64) bool {
	region, leader := c.regions.GetRegion(id)
	if region == nil {
		return false
	}
	for i, peer := range region.Peers {
		if peer.Id == leader {
			c.regions.ChangeLeader(id, region.Peers[(i+1)%len(region.Peers)].Id)
			break
		}
	}
	return true
}

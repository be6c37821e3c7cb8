package server

import (
	"context"
	"sync"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
)

// regionStats is what PD says of the regions that have a part of a range of keys.
type regionStats struct {
	// StorageSize is in MiB, of one replica.
	StorageSize int `json:"storage_size"`
}

// sizes has for each region the bytes that were prewritten to it: nothing is ever given back, and one that is split off begins with
// none. To add its records up would hold up all requests.
type sizes struct {
	mu    sync.Mutex
	bytes map[uint64]int
}

func (s *sizes) add(region uint64, mutations []*kvrpcpb.Mutation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, mutation := range mutations {
		s.bytes[region] += len(mutation.Key) + len(mutation.Value)
	}
}

// stats rounds as PD does: each region down to whole MiB, and none below one.
func (c *cluster) stats(_ context.Context, start, end []byte) (stats regionStats, _ error) {
	regions := c.regions.ScanRegions(start, end, 0)
	c.sizes.mu.Lock()
	defer c.sizes.mu.Unlock()
	for _, region := range regions {
		stats.StorageSize += max(c.sizes.bytes[region.Meta.Id]>>20, 1)
	}
	return stats, nil
}

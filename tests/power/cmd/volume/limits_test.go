package main

import (
	"testing"
	"time"
)

func TestTheAllowanceThatIsSpentFirstSetsThePace(t *testing.T) {
	for _, load := range []struct {
		name         string
		count, bytes int64
		waits        time.Duration
	}{
		{"a few wait for nothing", 10, 4096, 0},
		{"small ones wait for operations", 2000, 4096, 2*time.Second - burst},
		{"large ones wait for bytes", 300, 1 << 20, 3*time.Second - burst},
	} {
		volume := limits{iops: 1000, bytesPerSecond: 100 << 20, latency: time.Millisecond}
		now := time.Now()
		var done time.Time
		for range load.count {
			done = volume.admit(now, load.bytes)
		}
		if waited := done.Sub(now) - volume.latency; waited != load.waits {
			t.Errorf("%s: %v instead of %v", load.name, waited, load.waits)
		}
	}
}

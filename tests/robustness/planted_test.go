package robustness

import (
	"errors"
	"os"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"github.com/orlop/orlop/tests/harness"
)

// Chance may spare a run: a compaction has to strike where a slot ends. On a slow machine there are fewer of them in a run.
const triesMax = 30

// Each of these bugs was made on purpose, and the judges have to name it.
func TestABugThatIsPlantedIsFound(t *testing.T) {
	bugs := []struct {
		name string
		told []string
	}{
		{"progress-before-event", []string{"broke Bookmarkable"}},
		{"skipped-slot", []string{"of partition 1 is missing"}},
		// Both by what was in the log before, and by `orlop check`.
		{"reclaims-too-much", []string{"is gone from the log of partition 1", "no slot of the log has the change"}},
	}
	for _, bug := range bugs {
		t.Run(bug.name, func(t *testing.T) {
			isFound(t, bug.name, bug.told, func(*testing.T) scenario {
				return scenario{traffic: traffic.Kubernetes, strike: killNowAndThen}
			})
		})
	}
}

// A leader that wakes up and believes its own clock answers reads with what it knew.
func TestABugThatIsPlantedInAFleetIsFound(t *testing.T) {
	isFound(t, "clock-of-its-own", []string{"linearization"}, func(t *testing.T) scenario {
		return scenario{traffic: traffic.Kubernetes, fleetOn: harness.StartTikv(t), strike: inTurn(freezeTheLeader), strikesMin: 2}
	})
}

// isFound plays a scenario with the bug until all of this is told of one run. A run in which it shows in another way does not end
// the search: the last slot before a kill is never deleted, so where that is reclaimed too early a watcher misses what the log still has.
func isFound(t *testing.T, bug string, told []string, of func(*testing.T) scenario) {
	t.Helper()
	var err error
	for tries := 0; !tellsAll(err, told) && !t.Failed() && tries < triesMax; tries++ {
		// In a test of its own, with which its servers end.
		t.Run(bug, func(t *testing.T) {
			sc := of(t)
			sc.options = []harness.Option{harness.From(harness.OrlopPlantedBin), harness.Env("PLANTED_BUG=" + bug)}
			err = try(t, sc)
		})
		if found := new(finding); errors.As(err, &found) {
			t.Logf("found: %v", found)
			t.Cleanup(func() { removeUnlessFailed(t, found.dir) })
		}
	}
	for _, part := range told {
		requireTold(t, err, part)
	}
	harness.Eventually(t, "nobody watches the servers that have ended", func() bool {
		var stacks strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&stacks, 1); err != nil {
			t.Fatal(err)
		}
		return !strings.Contains(stacks.String(), "client.CollectClusterWatchEvents")
	})
}

func tellsAll(err error, told []string) bool {
	return err != nil && !slices.ContainsFunc(told, func(part string) bool { return !strings.Contains(err.Error(), part) })
}

func removeUnlessFailed(t *testing.T, dir string) {
	if t.Failed() {
		return
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Error(err)
	}
}

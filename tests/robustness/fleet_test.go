package robustness

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"github.com/orlop/orlop/tests/harness"
)

func TestServersOfAFleetDieSleepAndAreReplaced(t *testing.T) {
	play(t, scenario{
		traffic: traffic.Kubernetes,
		fleetOn: harness.StartTikv(t),
		strike: inTurn(killTheLeader, killAnOwner, killTheLeaderAndAnOwner, stopTheLeader(0), stopAnOwner(0),
			restartAll),
		strikesMin: 6,
	})
}

// They wake up with all their time limits over, in a store that has gone on for thousands of revisions.
func TestServersOfAFleetSleepForHalfAMinute(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		fleetOn:    harness.StartTikv(t),
		strike:     inTurn(stopTheLeader(30*time.Second), stopAnOwner(30*time.Second)),
		strikesMin: 2,
	})
}

func TestTheClocksOfAFleetJumpAndStandStill(t *testing.T) {
	play(t, scenario{
		traffic:        traffic.Kubernetes,
		fleetOn:        harness.StartTikv(t),
		options:        []harness.Option{harness.From(harness.OrlopPlantedBin)},
		strike:         inTurn(jumpAClock(true), jumpAClock(false), stopTheLeadersClock, freezeTheLeader),
		strikesMin:     4,
		leasesEndEarly: true,
	})
}

func TestAFleetWhosePDsClockStandsStill(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		fleetOn:    harness.StartTikvOfItsOwn(t),
		strike:     inTurn(stopTheClock),
		strikesMin: 1,
	})
}

func TestAFleetThatIsCutApart(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.KubernetesCreateDelete,
		fleetOn:    harness.StartTikv(t),
		strike:     inTurn(cutAllOff, cutOneOff, killAnOwner),
		strikesMin: 3,
	})
}

// Transactions over several partitions are part of this traffic.
func TestAFleetWhoseEngineFailsWhilePartitionsAreSplitAndMoved(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.EtcdPutDeleteLease,
		fleetOn:    harness.StartTikvWithFaults(t),
		strike:     inTurn(failTheEngine, moveRegions, splitAndMoveKeys, failTheEngine, jumpTheClock, stopTheLeader(0)),
		strikesMin: 6,
	})
}

// Each of these transactions has one partition, so that owners keep theirs; and its keys lie where the regions are split.
func TestOwnersWhoseEngineFailsWhileRegionsAreSplitAndMoved(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		fleetOn:    harness.StartTikvWithFaults(t),
		strike:     inTurn(moveRegions, failTheEngine, splitAndMovePods, moveRegions, failTheEngine),
		strikesMin: 5,
	})
}

// More partitions of each server are written than it begins commits at once, and commits take a while (ADR 0057).
func TestAFleetWhosePartitionsShareCommits(t *testing.T) {
	var crowd []string
	for number := range 8 * fleetSize {
		crowd = append(crowd, fmt.Sprintf("crowd/%02d", number))
	}
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		crowd:      crowd,
		options:    []harness.Option{harness.Flags("--group-commit-above", "1")},
		fleetOn:    harness.StartTikvWithFaults(t, "--replication-time", "40ms"),
		strike:     inTurn(whileSharing(killTheLeader), whileSharing(killAnOwner), whileSharing(stopAnOwner(0)), whileSharing(failTheEngine)),
		strikesMin: 4,
	})
}

// One of objects, one of the index, and that of all partitions' logs.
func TestAFleetThatLeavesOutRegionsWhichAreDown(t *testing.T) {
	play(t, scenario{
		traffic: traffic.Kubernetes,
		fleetOn: harness.StartTikvWithFaults(t),
		strike: inTurn(takeARegionDown("\x04"+pods+"a", "\x04"+pods+"n"), takeARegionDown("\x03"+pods+"A", "\x03"+pods+"N"),
			takeARegionDown("\x02\x00\x00\x00\x01", "\x03")),
		strikesMin: 3,
	})
}

// forgetful servers ask the engine for every value, old state and missed event, as those of a large store mostly do.
var forgetful = []harness.Option{harness.Flags("--cache-bytes", "0", "--history-bytes", "0")}

func TestAFleetThatReadsAllFromAnEngineThatFails(t *testing.T) {
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		options:    forgetful,
		fleetOn:    harness.StartTikvWithFaults(t),
		strike:     inTurn(moveRegions, failTheEngine, splitAndMovePods, failTheEngine),
		strikesMin: 4,
	})
}

func TestAFleetOnARealTikvThatReadsAllFromStoresThatDieAndSleep(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	strike := inTurn(moveRegions, cluster.killAStore, cluster.stopAStore)
	play(t, scenario{traffic: traffic.Kubernetes, options: forgetful, fleetOn: cluster.Tikv, strike: strike, strikesMin: 3})
}

func TestAFleetOnARealTikvWhoseStoresDieAndSleep(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	play(t, scenario{
		traffic:    traffic.Kubernetes,
		fleetOn:    cluster.Tikv,
		strike:     inTurn(moveRegions, cluster.killAStore, cluster.stopAStore, cluster.killAStoreAndTheLeader),
		strikesMin: 4,
	})
}

func TestAFleetOnARealTikvWhoseStoreOfObjectsDiesAndSleeps(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	signal := func(signal syscall.Signal) func(*harness.Store) {
		return func(store *harness.Store) { store.Signal(signal) }
	}
	play(t, scenario{
		traffic: traffic.Kubernetes,
		fleetOn: cluster.Tikv,
		strike: inTurn(cluster.strikeAStoreOfObjects("was killed", (*harness.Store).Kill9, (*harness.Store).Spawn),
			cluster.strikeAStoreOfObjects("fell asleep", signal(syscall.SIGSTOP), signal(syscall.SIGCONT))),
		strikesMin: 2,
	})
}

func TestAFleetOnARealTikvWhosePDDiesAndSleeps(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	play(t, scenario{
		traffic:    traffic.EtcdPutDeleteLease,
		fleetOn:    cluster.Tikv,
		strike:     inTurn(moveRegions, cluster.replacePDsLeader, cluster.killPDsLeader, cluster.stopPDsLeader, cluster.killAll),
		strikesMin: 5,
	})
}

package robustness

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"github.com/orlop/orlop/tests/harness"
)

// The store keeps its connections, so that the other stores do not miss it.
func TestAFleetOnARealTikvWhoseRaftHangs(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	hang := func(r *run) {
		cluster.storeOfTheLeadersLog(r).WithThreadsStopped("raftstore-", func() {
			r.awaitWrites("the Raft threads of a store began to hang")
		})
		cluster.AwaitReplicas(r.T)
	}
	play(t, scenario{traffic: traffic.Kubernetes, fleetOn: cluster.Tikv, strike: inTurn(moveRegions, hang, hang), strikesMin: 3})
}

// stallTime is longer than a commit is tried, and than all tries of a grant.
const stallTime = 15 * time.Second

// withAStalledDisk runs meanwhile while the store that leads the keys between two, and no others, neither writes nor applies Raft's
// log. It goes on leading, and answers reads.
func (c realCluster) withAStalledDisk(from, to string, meanwhile func(*run)) func(*run) bool {
	return inTurn(func(r *run) {
		store := c.leadAlone(r, c.Prefix+from, c.Prefix+to)
		store.WithThreadsStopped("store-writer-", func() {
			store.WithThreadsStopped("apply-", func() { meanwhile(r) })
		})
		harness.Eventually(r.T, "the region is used again", func() bool { return !r.fleet.leavesARegionOut() })
		c.AwaitReplicas(r.T)
	})
}

func TestAFleetOnARealTikvWhoseStoreOfObjectsStoresNothing(t *testing.T) {
	const pods = "\x04/registry/pods/default/"
	cluster := realCluster{harness.StartTikvCluster(t)}
	strike := cluster.withAStalledDisk(pods+"a", pods+"n", func(r *run) {
		since := time.Now()
		harness.Eventually(r.T, "a server has found the region", r.fleet.leavesARegionOut)
		r.Logf("the region was found after %v", time.Since(since).Round(100*time.Millisecond))
		r.awaitWrites("the region was found")
		r.pause(stallTime)
		if !r.fleet.leavesARegionOut() {
			r.Error("the region was taken back, though it takes no writes")
		}
		r.awaitWrites("it had stayed so")
	})
	play(t, scenario{traffic: traffic.Kubernetes, fleetOn: cluster.Tikv, strike: strike, strikesMin: 2})
}

func TestAFleetOnARealTikvWhoseStoreOfLeasesStoresNothing(t *testing.T) {
	cluster := realCluster{harness.StartTikvCluster(t)}
	strike := cluster.withAStalledDisk("\x05", "\x06", func(r *run) {
		leader, _ := r.fleet.leader()
		term, _ := leader.metric("orlop_leader_term")
		ctx, cancel := context.WithTimeout(r.ctx, stallTime)
		defer cancel()
		for r.pause(askAgainAfter) && ctx.Err() == nil {
			if _, err := r.kv.Grant(ctx, leaseTTL); err == nil {
				r.Fatal("the fault has not struck: a lease was granted")
			}
		}
		r.awaitWrites("no lease had been granted for a while")
		if now, err := leader.metric("orlop_leader_term"); now != term {
			r.Errorf("the leader of term %d was replaced: it knows of term %d (%v)", term, now, err)
		}
	})
	play(t, scenario{traffic: traffic.Kubernetes, fleetOn: cluster.Tikv, strike: strike, strikesMin: 2})
}

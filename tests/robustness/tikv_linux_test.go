package robustness

import (
	"testing"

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

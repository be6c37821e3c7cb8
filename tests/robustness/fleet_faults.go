package robustness

import (
	"fmt"
	"math"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/orlop/orlop/tests/harness"
)

// Faults of a fleet. Each strikes once, and returns when every server serves again.

// inTurn lets one fault after the other strike, in an order that the seed chooses anew each time.
func inTurn(faults ...func(*run)) func(*run) bool {
	return func(r *run) bool {
		turn := r.strikes % len(faults)
		if turn == 0 {
			r.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
		}
		r.pause(r.between(300*time.Millisecond, time.Second))
		r.Logf("%s: %s", time.Now().UTC().Format(time.RFC3339Nano), nameOf(faults[turn]))
		faults[turn](r)
		r.fleet.awaitSpread()
		return true
	}
}

func nameOf(fault func(*run)) string {
	return path.Base(runtime.FuncForPC(reflect.ValueOf(fault).Pointer()).Name())
}

// one returns any of them.
func (r *run) one(of []*member) *member {
	return of[r.random.Intn(len(of))]
}

// crash kills servers at once and starts them again after a time that may be shorter or longer than a lease.
func (r *run) crash(members ...*member) {
	for _, m := range members {
		m.Kill9()
	}
	r.pause(r.between(0, 4*time.Second))
	for _, m := range members {
		m.Restart()
	}
}

func killTheLeader(r *run) {
	leader, _ := r.fleet.leader()
	r.crash(leader)
}

func killAnOwner(r *run) {
	_, others := r.fleet.leader()
	r.crash(r.one(others))
}

func killTheLeaderAndAnOwner(r *run) {
	leader, others := r.fleet.leader()
	r.crash(leader, r.one(others))
}

// stopTheLeader lets it sleep until another one leads, and so much and a moment longer.
func stopTheLeader(longer time.Duration) func(*run) {
	return func(r *run) {
		leader, others := r.fleet.leader()
		asleep := r.putToSleep(leader)
		r.awaitHeir(others)
		r.pause(longer)
		asleep.wakeUpToQuestions(others[0])
	}
}

// stopAnOwner lets it sleep until its partitions have other owners, and so much and a moment longer.
func stopAnOwner(longer time.Duration) func(*run) {
	return func(r *run) {
		leader, others := r.fleet.leader()
		chosen := r.random.Intn(len(others))
		asleep := r.putToSleep(others[chosen])
		r.fleet.awaitOwners(leader, others[1-chosen])
		r.pause(longer)
		asleep.wakeUpToQuestions(leader)
	}
}

func (r *run) awaitHeir(of []*member) {
	r.Helper()
	harness.Eventually(r.T, "another server leads the store", func() bool {
		for _, m := range of {
			if leads, err := m.metric("etcd_server_is_leader"); err == nil && leads == 1 {
				return true
			}
		}
		return false
	})
}

// restartAll stops one server after the other, as an upgrade does.
func restartAll(r *run) {
	for _, m := range r.fleet.members {
		m.Restart()
	}
}

// cutAllOff pulls every cable until whoever leads has all partitions; all servers still reach TiKV.
func cutAllOff(r *run) {
	for _, m := range r.fleet.members {
		m.cable.Pull()
	}
	harness.Eventually(r.T, "one server owns all partitions", func() bool {
		for _, m := range r.fleet.members {
			if owned, err := m.metric("orlop_partitions_owned"); err == nil && owned == r.fleet.partitions {
				return true
			}
		}
		return false
	})
	r.pause(r.between(0, time.Second))
	for _, m := range r.fleet.members {
		m.cable.Mend()
	}
}

// cutOneOff pulls the cable of one server: it reaches the others, and they do not reach it.
func cutOneOff(r *run) {
	m := r.one(r.fleet.members)
	m.cable.Pull()
	r.pause(r.between(time.Second, 5*time.Second))
	m.cable.Mend()
}

// failTheEngine has both steps of commits refused, delayed and left without their answers, and waits until all of that was met.
// Then PD does not know the regions that commits have to look for, and some of the next calls to TiKV fail in any of the ways
// that it knows.
func failTheEngine(r *run) {
	r.fleet.engine("/clear")
	for _, method := range []string{"KvPrewrite", "KvCommit"} {
		for _, kind := range []string{"refuse", "delay", "lose"} {
			r.fleet.engine("/inject", "method", method, "kind", kind, "count", "3", "skip", strconv.Itoa(r.random.Intn(10)), "ms", "300")
		}
	}
	harness.Eventually(r.T, "commits have met their faults", func() bool { return r.fleet.engine("/unmet") == "0" })
	r.fleet.engine("/inject", "method", "GetRegion", "kind", "noregion", "count", "60")
	r.fleet.engine("/inject", "method", "KvPrewrite", "kind", "notleader", "count", "3")
	methods := []string{"KvPrewrite", "KvCommit", "KvGet", "KvBatchGet", "KvScan"}
	kinds := []string{"busy", "notleader", "epoch", "regionnotfound", "refuse", "lose", "delay", "hang", "stall"}
	for range 3 + r.random.Intn(4) {
		r.fleet.engine("/inject",
			"method", methods[r.random.Intn(len(methods))],
			"kind", kinds[r.random.Intn(len(kinds))],
			"count", strconv.Itoa(1+r.random.Intn(3)),
			"skip", strconv.Itoa(r.random.Intn(10)),
			"ms", strconv.Itoa(1+r.random.Intn(300)))
	}
	r.pause(r.between(time.Second, 2*time.Second))
}

// jumpTheClock puts PD's clock ahead, by which the leader's lease, locks and the age of snapshots go: all of them run out at once.
func jumpTheClock(r *run) {
	if r.fleet.tikv.IsReal() {
		r.Log("the clock of a real PD is its machine's: its regions move instead")
		moveRegions(r)
		return
	}
	for _, jump := range []time.Duration{r.between(time.Second, 5*time.Second), time.Minute, time.Hour} {
		r.fleet.engine("/advance", "ms", strconv.FormatInt(jump.Milliseconds(), 10))
		r.pause(r.between(300*time.Millisecond, time.Second))
	}
}

// stopTheClock has PD's clock stand still for the rest of the test, and the leader sleep or die: its lease has to end all the same.
func stopTheClock(r *run) {
	r.fleet.tikv.StopClock(r.T, time.Hour)
	stopTheLeader(0)(r)
	r.fleet.awaitSpread()
	leader, _ := r.fleet.leader()
	leader.Kill9()
	r.awaitWrites("the fleet's leader was killed while PD's clock stood still")
	leader.Restart()
}

// jumpAClock puts the clock of one server ahead, by more than a lease and by an hour: all that it waits for is late at once.
func jumpAClock(ofLeader bool) func(*run) {
	return func(r *run) {
		m, others := r.fleet.leader()
		if !ofLeader {
			m = r.one(others)
		}
		for _, jump := range []time.Duration{r.between(2*time.Second, 5*time.Second), time.Hour} {
			m.clock.jump(jump)
			r.pause(r.between(300*time.Millisecond, time.Second))
		}
	}
}

// stopTheLeadersClock has it stand still for longer than a lease, while the server runs.
func stopTheLeadersClock(r *run) {
	leader, _ := r.fleet.leader()
	length := r.between(3*time.Second, 4*time.Second)
	leader.clock.standStill(length)
	r.pause(length)
}

// freezeTheLeader stops it together with its clock until another one leads and has written, as when a virtual machine is paused: it
// wakes up, and no time has passed.
func freezeTheLeader(r *run) {
	leader, others := r.fleet.leader()
	since := time.Now()
	leader.Signal(syscall.SIGSTOP)
	r.awaitHeir(others)
	r.pause(r.between(time.Second, 3*time.Second))
	leader.clock.standStill(time.Since(since))
	leader.Signal(syscall.SIGCONT)
}

// moveRegions splits the regions of TiKV among the records and gives the new ones other leaders.
func moveRegions(r *run) {
	for range 4 {
		// Log, index, objects: a record's kind is its first byte.
		kind := string(rune(2 + r.random.Intn(3)))
		key := fmt.Sprintf("%s%s%c", kind, pods, 'A'+r.random.Intn(58))
		if kind == "\x02" {
			key = fmt.Sprintf("%s\x00\x00\x00%c", kind, r.random.Intn(r.fleet.partitions+1))
		}
		key = r.fleet.tikv.Prefix + key
		if r.fleet.tikv.IsReal() {
			r.moveRealRegion(key)
			continue
		}
		r.fleet.engine("/split", "key", key)
		r.fleet.engine("/transfer", "region", r.fleet.engine("/region", "key", key))
	}
	r.pause(r.between(300*time.Millisecond, time.Second))
}

// takeARegionDown has the region between two records' keys take no write and answer no read, until a server has left it out for a while.
func takeARegionDown(from, to string) func(*run) {
	return func(r *run) {
		from, to := r.fleet.tikv.Prefix+from, r.fleet.tikv.Prefix+to
		r.fleet.engine("/split", "key", from)
		r.fleet.engine("/split", "key", to)
		region := r.fleet.engine("/region", "key", from)
		kind := []string{"notleader", "stall"}[r.random.Intn(2)]
		for _, method := range []string{"KvPrewrite", "KvBatchRollback", "KvBatchGet"} {
			r.fleet.engine("/inject", "method", method, "kind", kind, "region", region, "count", "1000000")
		}
		harness.Eventually(r.T, "a server has found the region", r.fleet.leavesARegionOut)
		r.pause(r.between(300*time.Millisecond, 2*time.Second))
		r.fleet.engine("/clear")
		harness.Eventually(r.T, "the region is used again", func() bool { return !r.fleet.leavesARegionOut() })
	}
}

// leavesARegionOut says whether any server knows of an unavailable one.
func (f *fleet) leavesARegionOut() bool {
	return slices.ContainsFunc(f.members, func(m *member) bool {
		regions, _ := m.metric("orlop_engine_unavailable_regions")
		return regions > 0
	})
}

// splitAndMoveKeys is [run.splitAndMove] among the keys of etcd's traffic.
func splitAndMoveKeys(r *run) { r.splitAndMove(fmt.Sprint("key", r.random.Intn(10))) }

// splitAndMovePods is [run.splitAndMove] among those of Kubernetes' traffic, whose names are letters.
func splitAndMovePods(r *run) { r.splitAndMove(fmt.Sprintf("%s%c", pods, 'A'+r.random.Intn(58))) }

// splitAndMove splits a partition behind a key, and gives the new one to two servers in turn: one of them may have it already. What struck before
// may not be over: a call to TiKV that was set to hang costs the leader its lease whenever it comes, and that server is away for a moment afterwards.
func (r *run) splitAndMove(key string) {
	r.insist("split", fmt.Sprint(key, r.strikes))
	r.fleet.partitions++
	for _, number := range r.random.Perm(fleetSize)[:2] {
		r.insist("move", strconv.Itoa(r.fleet.partitions), r.fleet.members[number].name)
	}
}

// whileSharing lets a fault strike when each server has just shared commits. None does for ten seconds behind one that has failed.
func whileSharing(fault func(*run)) func(*run) {
	return func(r *run) {
		const shared, enough = "orlop_batches_shared_total", 20
		// The slots of a group are to lie in several regions, of which one decides.
		for partition := 1; r.strikes == 0 && partition <= r.fleet.partitions; partition += 4 {
			r.fleet.engine("/split", "key", fmt.Sprintf("%s\x02\x00\x00\x00%c", r.fleet.tikv.Prefix, partition))
		}
		for _, m := range r.fleet.members {
			// It begins at 0 again when a server comes back.
			least := math.MaxInt
			harness.Eventually(r.T, m.name+" shares commits", func() bool {
				batches, err := m.metric(shared)
				if err != nil {
					return false
				}
				least = min(least, batches)
				return batches >= least+enough
			})
		}
		r.Log(nameOf(fault))
		fault(r)
	}
}

// insist runs `orlop partition` until it is done. It may fail only as it does while the leader changes, or an owner meets a fault.
func (r *run) insist(arguments ...string) {
	r.Helper()
	arguments = append([]string{"partition"}, append(arguments, "--endpoints", strings.Join(r.fleet.Endpoints(), ","))...)
	command, mayBeDone := "orlop "+strings.Join(arguments, " "), false
	harness.Eventually(r.T, command+" is done", func() bool {
		done := harness.Run(r.T, "", r.fleet.orlop, arguments...)
		switch said := done.Output(); {
		case done.ExitCode == 0, mayBeDone && strings.Contains(said, "already"):
			return true
		case strings.Contains(said, "whether it was done all the same"):
			mayBeDone = true
		case !strings.Contains(said, "no server that can own partitions is called") && !strings.Contains(said, "could not take the partition"):
			r.Fatalf("%s: %s", command, said)
		}
		r.Logf("%s: %s", command, done.Output())
		return false
	})
}

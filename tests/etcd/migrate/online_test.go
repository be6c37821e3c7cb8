package migrate

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/orlop/orlop/tests/harness"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// said is a line that `orlop migrate -o json` prints.
type said struct {
	CaughtUp bool `json:"caught_up"`
	Followed bool `json:"followed"`
	Switched bool `json:"switched"`
	DryRun   bool `json:"dry_run"`
	Begun    bool `json:"begun"`
	Copied   bool `json:"copied"`
	Keys     int64
	Leases   int64
	Revision int64
}

// mover is an `orlop migrate` that runs.
type mover struct {
	t      *testing.T
	cmd    *exec.Cmd
	lines  *bufio.Scanner
	last   string
	stderr *strings.Builder
}

func migrateArgs(from *harness.Store, dir string, flags ...string) []string {
	return append([]string{"migrate", "-o", "json", "--from", from.Endpoint, "--data-dir", dir}, flags...)
}

func startMove(t *testing.T, from *harness.Store, dir string, flags ...string) *mover {
	t.Helper()
	cmd := exec.Command(harness.Binary(t, harness.OrlopBin), migrateArgs(from, dir, flags...)...)
	stderr := &strings.Builder{}
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill() })
	return &mover{t: t, cmd: cmd, lines: bufio.NewScanner(stdout), stderr: stderr}
}

// next is the next line that it prints.
func (m *mover) next() said {
	m.t.Helper()
	if !m.lines.Scan() {
		m.t.Fatalf("it ended: %v, %s", m.cmd.Wait(), m.stderr)
	}
	return read(m.t, m.lines.Text())
}

// end sends it a signal, and waits until it has said everything and is gone.
func (m *mover) end(signal syscall.Signal) int {
	m.t.Helper()
	_ = m.cmd.Process.Signal(signal)
	for m.lines.Scan() {
		m.last = m.lines.Text()
	}
	_ = m.cmd.Wait()
	return m.cmd.ProcessState.ExitCode()
}

func read(t *testing.T, line string) said {
	t.Helper()
	var told said
	if err := json.Unmarshal([]byte(line), &told); err != nil {
		t.Fatalf("it printed %q: %v", line, err)
	}
	return told
}

// switched has `orlop migrate --switch` end the move, and returns what it said last.
func switched(t *testing.T, from *harness.Store, dir string, flags ...string) said {
	t.Helper()
	lines := strings.Split(strings.TrimSpace(run(t, harness.OrlopBin, migrateArgs(from, dir, append(flags, "--switch")...)...)), "\n")
	told := read(t, lines[len(lines)-1])
	if !told.Switched {
		t.Fatalf("it said last %q", lines[len(lines)-1])
	}
	return told
}

// startSwitched starts an Orlop on what was moved, after `orlop check` has found nothing.
func startSwitched(t *testing.T, dir string, told said, was state) *client {
	t.Helper()
	if told.Revision != was.Revision || told.Keys != int64(len(was.KVs)) || told.Leases != int64(len(was.Leases)) {
		t.Errorf("it said %+v of %d keys and %d leases at %d", told, len(was.KVs), len(was.Leases), was.Revision)
	}
	run(t, harness.OrlopBin, "check", "--data-dir", dir)
	return connect(t, harness.StartOrlop(t, harness.DataDir(dir)))
}

// writeUntil writes whatever a client can write, until it is told to stop.
func (c *client) writeUntil(stop *atomic.Bool, seed uint64, written *atomic.Int64) {
	random := rand.New(rand.NewPCG(seed, 2))
	for !stop.Load() {
		name := fmt.Sprintf("/live/%03d", random.IntN(300))
		value := strings.Repeat("w", random.IntN(2000))
		lease := []int64{0, 0, 77}[random.IntN(3)]
		ops := []*pb.RequestOp{putOp(name, value, lease)}
		switch random.IntN(5) {
		case 0:
			ops = []*pb.RequestOp{deleteOp(name)}
		case 1:
			ops = append(ops, deleteOp(name+"-beside"), putOp(name+"-other", value, 0))
		case 2:
			ops = append(ops, putOp(name+"-beside", value, lease))
		}
		if _, err := c.kv.Txn(c.ctx, &pb.TxnRequest{Success: ops}); err != nil {
			if !stop.Load() {
				c.t.Errorf("writing: %v", err)
			}
			return
		}
		written.Add(1)
	}
}

// whileWriting runs something while a client writes all the time.
func (c *client) whileWriting(seed uint64, during func(written *atomic.Int64)) {
	c.t.Helper()
	var stop atomic.Bool
	var written atomic.Int64
	var writer sync.WaitGroup
	writer.Go(func() { c.writeUntil(&stop, seed, &written) })
	defer writer.Wait()
	defer stop.Store(true)
	c.awaitWrites(&written, 10)
	during(&written)
}

// awaitWrites waits until so many more writes are done.
func (c *client) awaitWrites(written *atomic.Int64, more int64) {
	c.t.Helper()
	goal := written.Load() + more
	harness.Eventually(c.t, "the writer writes", func() bool { return written.Load() >= goal })
}

// fillLarge puts so many keys of 64 KiB.
func (c *client) fillLarge(keys int) {
	c.t.Helper()
	c.write(keys, func(number int) []*pb.RequestOp {
		return []*pb.RequestOp{putOp(fmt.Sprintf("/large/%04d", number), strings.Repeat("v", 1<<16), 0)}
	})
}

func TestAnEtcdMovesWhileAWriterWrites(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(21)
	dir := filepath.Join(t.TempDir(), "moved")
	etcd.whileWriting(21, func(written *atomic.Int64) {
		move := startMove(t, etcd.store, dir)
		if told := move.next(); !told.CaughtUp {
			t.Fatalf("it said %+v", told)
		}
		etcd.awaitWrites(written, 300)
		if code := move.end(syscall.SIGTERM); code != 0 {
			t.Errorf("exit code %d after SIGTERM: %s", code, move.stderr)
		}
		if move.stderr.Len() > 0 {
			t.Errorf("it shows its progress where there is no terminal: %s", move.stderr)
		}
		etcd.awaitWrites(written, 300)
	})
	was := etcd.state()
	orlop := startSwitched(t, dir, switched(t, etcd.store, dir), was)
	moved(t, etcd, orlop, was)
}

func TestAMoveThatIsKilledAtAnyMomentGoesOn(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fillLarge(1000)
	etcd.fill(22)
	dir := filepath.Join(t.TempDir(), "moved")
	cut := 0
	etcd.whileWriting(22, func(written *atomic.Int64) {
		for round := range 12 {
			move := startMove(t, etcd.store, dir)
			if round%4 == 3 {
				move.next()
			}
			etcd.awaitWrites(written, int64(round*7))
			if code := move.end(syscall.SIGKILL); code != -1 {
				t.Fatalf("it ended with exit code %d: %s", code, move.stderr)
			}
			begun := read(t, run(t, harness.OrlopBin, migrateArgs(etcd.store, dir, "--dry-run")...))
			if begun.Begun && !begun.Copied {
				cut++
			}
			// What is compacted now was not carried over yet.
			if round == 7 {
				compact := &pb.CompactionRequest{Revision: etcd.state().Revision, Physical: true}
				if _, err := etcd.kv.Compact(etcd.ctx, compact); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
	if cut == 0 {
		t.Log("no copy was cut off in the middle")
	}
	server := harness.NewOrlop(t, harness.DataDir(dir))
	if end := server.TryRestart(); end == nil || end.ExitCode != 1 || !strings.Contains(end.Stderr, "`orlop migrate` has begun") {
		t.Errorf("a server on what is not switched: %+v", end)
	}
	was := etcd.state()
	orlop := startSwitched(t, dir, switched(t, etcd.store, dir), was)
	moved(t, etcd, orlop, was)
}

// Killed between the first record that makes a store of the copy and the last one, or before, or after.
func TestASwitchThatIsKilledIsDoneOrGoesOn(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fillLarge(30)
	etcd.fill(23)
	was := etcd.state()
	done := 0
	for round := range 5 {
		dir := filepath.Join(t.TempDir(), "moved")
		move := startMove(t, etcd.store, dir, "--switch")
		move.next()
		random := rand.New(rand.NewPCG(uint64(round), 3))
		for range random.IntN(2000) {
			if _, err := etcd.kv.Range(etcd.ctx, &pb.RangeRequest{Key: []byte("large"), KeysOnly: true}); err != nil {
				t.Fatal(err)
			}
		}
		_ = move.end(syscall.SIGKILL)
		server := harness.NewOrlop(t, harness.DataDir(dir))
		if end := server.TryRestart(); end == nil {
			done++
			mustEqual(t, "a switch that was done", connect(t, server).state(), was)
			continue
		}
		mustEqual(t, "after another switch", startSwitched(t, dir, switched(t, etcd.store, dir), was).state(), was)
	}
	t.Logf("%d of 5 were done before they were killed", done)
}

func TestNothingIsSwitchedWhileAWriterWrites(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(24)
	dir := filepath.Join(t.TempDir(), "moved")
	endpoint, stop := wheneverAsked(t, etcd.store, func() {
		if _, err := etcd.kv.Put(etcd.ctx, &pb.PutRequest{Key: []byte("changing")}); err != nil {
			t.Errorf("writing: %v", err)
		}
	})
	notMoved(t, "the source changed 5 times", "--from", endpoint, "--data-dir", dir, "--switch")
	stop()
	if server := harness.NewOrlop(t, harness.DataDir(dir)); server.TryRestart() == nil {
		t.Fatal("a server starts on what was not switched")
	}
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, switched(t, etcd.store, dir), was).state(), was)
}

func TestAFenceHoldsOffPutsAndStays(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(25)
	alarms := func() string {
		return etcdctl(t, etcd.store, "alarm", "list")
	}
	etcd.write(100, func(batch int) (ops []*pb.RequestOp) {
		for number := range 100 {
			ops = append(ops, putOp(fmt.Sprintf("/going/%d", batch*100+number), "", 0))
		}
		return ops
	})
	// Deletions pass a fence: nothing is switched, and the alarm is gone again.
	dir := filepath.Join(t.TempDir(), "moved")
	gone := 0
	endpoint, stop := wheneverAsked(t, etcd.store, func() {
		key := []byte(fmt.Sprintf("/going/%d", gone))
		if response, err := etcd.kv.DeleteRange(etcd.ctx, &pb.DeleteRangeRequest{Key: key}); err != nil || response.Deleted != 1 {
			t.Errorf("deleting %s: %v %v", key, response, err)
		}
		gone++
	})
	notMoved(t, "keys went from the source 20 times", "--from", endpoint, "--data-dir", dir, "--switch", "--fence")
	stop()
	if said := alarms(); said != "" {
		t.Errorf("after a switch that failed there is an alarm: %s", said)
	}
	etcd.put("after", "1", 0)
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, switched(t, etcd.store, dir, "--fence"), was).state(), was)
	if said := alarms(); !strings.Contains(said, "NOSPACE") {
		t.Errorf("after the switch there is no alarm: %q", said)
	}
	before := etcd.state().Revision
	if _, err := etcd.kv.Put(etcd.ctx, &pb.PutRequest{Key: []byte("late")}); err == nil || !strings.Contains(err.Error(), "database space exceeded") {
		t.Errorf("a put behind the fence: %v", err)
	}
	if _, err := etcd.kv.Txn(etcd.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("late", "", 0)}}); err == nil {
		t.Error("a transaction with a put behind the fence is taken")
	}
	if _, err := etcd.lease.LeaseGrant(etcd.ctx, &pb.LeaseGrantRequest{TTL: 60}); err == nil {
		t.Error("a lease behind the fence is granted")
	}
	if now := etcd.state().Revision; now != before {
		t.Errorf("the fenced etcd went from %d to %d", before, now)
	}
}

func TestASourceThatIsAwayForAWhileIsWaitedFor(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(26)
	dir := filepath.Join(t.TempDir(), "moved")
	move := startMove(t, etcd.store, dir)
	move.next()
	etcd.store.Kill9()
	etcd.store.Restart()
	etcd.put("after the restart", "1", 0)
	harness.Eventually(t, "it goes on", func() bool { return !isBehind(t, move, etcd, dir) })
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, switched(t, etcd.store, dir), was).state(), was)
}

func TestASourceThatIsAwayDuringTheComparisonIsWaitedFor(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fillLarge(300)
	var restarts atomic.Int64
	// The copy takes 18 MiB, and the comparison as much.
	endpoint := whenever(t, etcd.store, 27<<20, func() {
		if restarts.Add(1) == 1 {
			etcd.store.Kill9()
			etcd.store.Restart()
		}
	})
	dir := filepath.Join(t.TempDir(), "moved")
	told := switched(t, &harness.Store{Endpoint: endpoint}, dir)
	if restarts.Load() != 1 {
		t.Errorf("27 MiB came %d times", restarts.Load())
	}
	was := connect(t, etcd.store).state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, told, was).state(), was)
}

// Before the comparison comes the fence, and behind it a dozen questions: about leases, the newest revision, and whether that still is the newest.
// The source goes at every fourth piece that is sent to it, in a switch of its own.
func TestASourceThatIsAwayAtAnyQuestionOfTheSwitchIsWaitedFor(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(27)
	was := etcd.state()
	for skipped := int64(0); ; {
		// Counts down from when it has caught up.
		var left atomic.Int64
		var wasAway atomic.Bool
		endpoint, stop := wheneverAsked(t, etcd.store, func() {
			if left.Add(-1) == 0 {
				etcd.store.Kill9()
				etcd.store.Restart()
				wasAway.Store(true)
			}
		})
		move := startMove(t, &harness.Store{Endpoint: endpoint}, filepath.Join(t.TempDir(), "moved"), "--switch", "--fence")
		move.next()
		left.Store(1 + skipped)
		told := move.next()
		stop()
		if !told.Switched || told.Revision != was.Revision || told.Keys != int64(len(was.KVs)) {
			t.Fatalf("after %d questions it said %+v", skipped, told)
		}
		if said := etcdctl(t, etcd.store, "alarm", "disarm"); !strings.Contains(said, "NOSPACE") {
			t.Fatalf("after %d questions it has switched without a fence", skipped)
		}
		// Where it was done before the first count, this test was too slow, and tries again.
		if wasAway.Load() {
			skipped += 4
		} else if skipped > 0 {
			t.Logf("it was done within %d questions", skipped)
			return
		}
	}
}

// isBehind ends the move, and begins it anew where it had not everything.
func isBehind(t *testing.T, move *mover, etcd *client, dir string) bool {
	t.Helper()
	if code := move.end(syscall.SIGTERM); code != 0 {
		t.Fatalf("exit code %d: %s", code, move.stderr)
	}
	if told := read(t, move.last); told.Followed && told.Revision == etcd.state().Revision {
		return false
	}
	*move = *startMove(t, etcd.store, dir)
	move.next()
	return true
}

func TestAnEmptyStoreAndAnOrlopMoveToo(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	dir := filepath.Join(t.TempDir(), "empty")
	mustEqual(t, "an empty one", startSwitched(t, dir, switched(t, etcd.store, dir), state{Revision: 1}).state(), state{Revision: 1})
	first := connect(t, harness.StartOrlop(t))
	first.fill(27)
	was := first.state()
	dir = filepath.Join(t.TempDir(), "other")
	moved(t, first, startSwitched(t, dir, switched(t, first.store, dir), was), was)
}

// The newest revision is known even where it, and everything before it, is compacted.
func TestACompactedEtcdMoves(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(28)
	compact := &pb.CompactionRequest{Revision: etcd.state().Revision, Physical: true}
	if _, err := etcd.kv.Compact(etcd.ctx, compact); err != nil {
		t.Fatal(err)
	}
	was := etcd.state()
	dir := filepath.Join(t.TempDir(), "moved")
	orlop := startSwitched(t, dir, switched(t, etcd.store, dir), was)
	mustEqual(t, "in Orlop", orlop.state(), was)
	if diff := cmp.Diff(etcd.changesAt(was.Revision), orlop.changesAt(was.Revision)); diff != "" {
		t.Errorf("what a watch from the newest revision on is told (-before +after):\n%s", diff)
	}
}

// etcd before 3.4.34 and 3.5.16 forgets such a deletion, and takes a watch from its revision on all the same: it is these that ETCD_BIN
// has to name for the fault to show.
func TestADeletionAtTheCompactedRevisionIsNotMissed(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.put("gone", "1", 0)
	dir := filepath.Join(t.TempDir(), "moved")
	move := startMove(t, etcd.store, dir)
	move.next()
	if code := move.end(syscall.SIGTERM); code != 0 {
		t.Fatalf("exit code %d: %s", code, move.stderr)
	}
	compact := &pb.CompactionRequest{Revision: etcd.txn(deleteOp("gone")), Physical: true}
	if _, err := etcd.kv.Compact(etcd.ctx, compact); err != nil {
		t.Fatal(err)
	}
	etcd.put("later", "1", 0)
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, switched(t, etcd.store, dir), was).state(), was)
}

// What the newest revision replaced is not to be had then: of an Orlop that was compacted, or imported.
func TestAnOrlopWhoseNewestRevisionIsCompactedMoves(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(30)
	was := etcd.state()
	orlop := startImported(t, save(t, etcd.store))
	for range 2 {
		dir := filepath.Join(t.TempDir(), "moved")
		next := startSwitched(t, dir, switched(t, orlop.store, dir), was)
		mustEqual(t, "in the next one", next.state(), was)
		next.put("/registry/a/1", "new", 0)
		next.put("/registry/a/1", "newer", 0)
		was = next.state()
		if _, err := next.kv.Compact(next.ctx, &pb.CompactionRequest{Revision: was.Revision}); err != nil {
			t.Fatal(err)
		}
		orlop = next
	}
}

// whenever is a way to a store on which something is done each time that so many bytes have come from there. They wait
// meanwhile, so it does not matter how fast a machine is.
func whenever(t *testing.T, to *harness.Store, bytes int, do func()) (endpoint string) {
	t.Helper()
	var mutex sync.Mutex
	came := 0
	return between(t, to, func(int) {}, func(length int) {
		mutex.Lock()
		defer mutex.Unlock()
		for came += length; came >= bytes; came -= bytes {
			do()
		}
	})
}

// wheneverAsked is one on which something is done before each time that the store is asked, until it is to stop.
func wheneverAsked(t *testing.T, to *harness.Store, do func()) (endpoint string, stop func()) {
	t.Helper()
	var mutex sync.Mutex
	stopped := false
	endpoint = between(t, to, func(int) {
		mutex.Lock()
		defer mutex.Unlock()
		if !stopped {
			do()
		}
	}, func(int) {})
	return endpoint, func() {
		mutex.Lock()
		defer mutex.Unlock()
		stopped = true
	}
}

// between is a way to a store. Before anything goes on, these are told how many bytes go there, or have come from there.
func between(t *testing.T, to *harness.Store, goes, came func(length int)) (endpoint string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	pass := func(from, to net.Conn, tell func(length int)) {
		defer from.Close()
		defer to.Close()
		piece := make([]byte, 64<<10)
		for {
			length, err := from.Read(piece)
			if err != nil {
				return
			}
			tell(length)
			if _, err := to.Write(piece[:length]); err != nil {
				return
			}
		}
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", to.Addr())
			if err != nil {
				_ = client.Close()
				continue
			}
			go pass(client, server, goes)
			go pass(server, client, came)
		}
	}()
	return "http://" + listener.Addr().String()
}

// Nobody writes any more, but leases go on ending, as those of Kubernetes' events do for an hour.
func TestASwitchDoesNotWaitForLeasesToEnd(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fillLarge(300)
	const leases = 100
	for id := range int64(leases) {
		etcd.grant(1000+id, 3600)
		etcd.txn(putOp(fmt.Sprintf("/events/%d", id), "1", 1000+id), putOp(fmt.Sprintf("/events/%d-more", id), "1", 1000+id))
	}
	ended := int64(0)
	endpoint := whenever(t, etcd.store, 2<<20, func() {
		if ended == leases {
			return
		}
		if _, err := etcd.lease.LeaseRevoke(etcd.ctx, &pb.LeaseRevokeRequest{ID: 1000 + ended}); err != nil {
			t.Errorf("ending a lease: %v", err)
		}
		ended++
	})
	dir := filepath.Join(t.TempDir(), "moved")
	told := switched(t, &harness.Store{Endpoint: endpoint}, dir)
	// The copy alone has taken 18 MiB, and the comparison as much.
	if ended < 15 || ended == leases {
		t.Errorf("%d of %d leases ended meanwhile", ended, leases)
	}
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, told, was).state(), was)
}

// More than a message of gRPC takes: values of 1 MiB, in pages and in one revision. It runs alone, as it takes much memory.
func TestLargeValuesMove(t *testing.T) {
	etcd := connect(t, harness.StartEtcd(t, harness.Flags("--max-request-bytes", "104857600")))
	for number := range 150 {
		etcd.put(fmt.Sprintf("/small/%04d", number), "v", 0)
	}
	etcd.write(140, func(number int) []*pb.RequestOp {
		return []*pb.RequestOp{putOp(fmt.Sprintf("/x/%04d", number), strings.Repeat("x", 1<<20), 0)}
	})
	dir := filepath.Join(t.TempDir(), "moved")
	move := startMove(t, etcd.store, dir)
	move.next()
	var ops []*pb.RequestOp
	for number := range 60 {
		ops = append(ops, putOp(fmt.Sprintf("/y/%04d", number), strings.Repeat("y", 1<<20), 0))
	}
	etcd.txn(ops...)
	if code := move.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d: %s", code, move.stderr)
	}
	was := etcd.state()
	mustEqual(t, "in Orlop", startSwitched(t, dir, switched(t, etcd.store, dir), was).state(), was)
}

// notMoved asserts that a move ends with exit code 1 and this text.
func notMoved(t *testing.T, text string, args ...string) {
	t.Helper()
	result := harness.Run(t, "", harness.Binary(t, harness.OrlopBin), append([]string{"migrate"}, args...)...)
	if result.ExitCode != 1 || !strings.Contains(result.Stderr, text) {
		t.Errorf("exit code %d, expected 1, and %q in:\n%s", result.ExitCode, text, result.Output())
	}
}

func TestWhatIsInTheWayOfAMoveIsSaid(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(29)
	dir := filepath.Join(t.TempDir(), "moved")
	nobody := fmt.Sprintf("http://127.0.0.1:%d", harness.FreePort(t))
	notMoved(t, "no server answers", "--from", nobody, "--data-dir", dir)
	secure := strings.Replace(etcd.store.Endpoint, "http://", "https://", 1)
	notMoved(t, "--from-cacert", "--from", secure, "--data-dir", dir)
	notMoved(t, "No such file", "--from", secure, "--from-cacert", filepath.Join(dir, "none"), "--data-dir", dir)
	if told := read(t, run(t, harness.OrlopBin, migrateArgs(etcd.store, dir, "--dry-run")...)); !told.DryRun || told.Begun || told.Keys == 0 {
		t.Errorf("a dry run says %+v", told)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("there is a data directory: %v", err)
	}

	foreign := t.TempDir()
	if err := os.WriteFile(filepath.Join(foreign, "mine"), []byte("1"), 0o600); err != nil {
		t.Fatal(err)
	}
	notMoved(t, foreign, "--from", etcd.store.Endpoint, "--data-dir", foreign)
	if left, err := os.ReadDir(foreign); err != nil || len(left) != 1 {
		t.Errorf("in a directory of somebody else there is %v: %v", left, err)
	}

	orlop := connect(t, harness.StartOrlop(t))
	orlop.put("a", "1", 0)
	notMoved(t, "in use", "--from", etcd.store.Endpoint, "--data-dir", orlop.store.DataDir)
	orlop.store.Stop()
	notMoved(t, "there is a store already", "--from", etcd.store.Endpoint, "--data-dir", orlop.store.DataDir)
	orlop.store.Restart()
	if got := orlop.state(); got.Revision != 2 {
		t.Errorf("the store that was there is at revision %d", got.Revision)
	}

	// A second one at the same place, and another source.
	move := startMove(t, etcd.store, dir)
	move.next()
	notMoved(t, "in use", "--from", etcd.store.Endpoint, "--data-dir", dir)
	move.end(syscall.SIGKILL)
	other := connect(t, harness.StartOrlop(t))
	notMoved(t, "a migration was begun here from the cluster", "--from", other.store.Endpoint, "--data-dir", dir)

	etcdctl(t, etcd.store, "user", "add", "root:secret")
	etcdctl(t, etcd.store, "auth", "enable")
	notMoved(t, "authentication is enabled in the source", "--from", etcd.store.Endpoint, "--data-dir", dir)
}

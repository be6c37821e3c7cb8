package migrate

import (
	"errors"
	"fmt"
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

// moved asserts that one store goes on where the other one was when the snapshot was taken.
func moved(t *testing.T, from, to *client, was state) {
	t.Helper()
	mustEqual(t, "after the move", to.state(), was)
	to.refusesBefore(was.Revision)
	if diff := cmp.Diff(from.changesAt(was.Revision), to.changesAt(was.Revision)); diff != "" {
		t.Errorf("what a watch from the snapshot's revision on is told (-before +after):\n%s", diff)
	}
	if next := to.state().Revision; next != was.Revision+1 {
		t.Errorf("the first write after the move has revision %d, expected %d", next, was.Revision+1)
	}
}

func TestAnEtcdMovesIn(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			etcd := connect(t, harness.StartEtcd(t))
			etcd.fill(seed)
			if seed > 0 {
				compact := &pb.CompactionRequest{Revision: 100 * int64(seed), Physical: true}
				if _, err := etcd.kv.Compact(etcd.ctx, compact); err != nil {
					t.Fatal(err)
				}
			}
			was := etcd.state()
			orlop := startImported(t, save(t, etcd.store))
			moved(t, etcd, orlop, was)
			orlop.store.Restart()
			if _, err := orlop.lease.LeaseRevoke(orlop.ctx, &pb.LeaseRevokeRequest{ID: 77}); err != nil {
				t.Fatal(err)
			}
			for _, kv := range orlop.state().KVs {
				if kv.Lease == 77 {
					t.Errorf("%q is there after its lease was revoked", kv.Key)
				}
			}
		})
	}
}

func TestAnOrlopMovesOut(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			orlop := connect(t, harness.StartOrlop(t))
			orlop.fill(seed)
			was := orlop.state()
			file := save(t, orlop.store)
			statusIs(t, file, was)
			moved(t, orlop, startRestored(t, file), was)
		})
	}
}

// A branch page of etcd's keys has room for 123 children. Were the 124th alone on one, bbolt would panic when it deletes from it, and
// again at each start, with which etcd takes the compaction up.
func TestAnEtcdCompactsWhatItWasRestoredWith(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	for number := range 123 {
		orlop.put(fmt.Sprint("a page of its own ", number), strings.Repeat("x", 4100), 0)
	}
	orlop.put("a", "1", 0)
	orlop.put("b", "1", 0)
	etcd := startRestored(t, save(t, orlop.store))
	revision := etcd.put("a", "2", 0)
	was := etcd.state()
	if _, err := etcd.kv.Compact(etcd.ctx, &pb.CompactionRequest{Revision: revision, Physical: true}); err != nil {
		t.Fatalf("compacting: %v", err)
	}
	mustEqual(t, "after the compaction", etcd.state(), was)
}

func TestAnOrlopMovesIntoAnother(t *testing.T) {
	t.Parallel()
	first := connect(t, harness.StartOrlop(t))
	first.fill(9)
	was := first.state()
	moved(t, first, startImported(t, save(t, first.store)), was)
}

func TestAnEmptyStoreMovesToo(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	file := save(t, orlop.store)
	mustEqual(t, "in etcd", startRestored(t, file).state(), state{Revision: 1})
	mustEqual(t, "in Orlop", startImported(t, file).state(), state{Revision: 1})
	etcd := connect(t, harness.StartEtcd(t))
	mustEqual(t, "from etcd", startImported(t, save(t, etcd.store)).state(), state{Revision: 1})
}

// A file of many pages: three levels of them.
func TestALargeStoreMoves(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	orlop.write(300, func(batch int) (ops []*pb.RequestOp) {
		for number := range 100 {
			ops = append(ops, putOp(fmt.Sprintf("key-%05d-%03d", batch, number), strings.Repeat("v", 700), 0))
		}
		return ops
	})
	orlop.put("large", strings.Repeat("x", 1<<20), 0)
	was := orlop.state()
	file := save(t, orlop.store)
	run(t, harness.EtcdutlBin, "snapshot", "status", file)
	moved(t, orlop, startRestored(t, file), was)
	mustEqual(t, "in Orlop", startImported(t, file).state(), was)
}

func TestRevisionsCanBeBumped(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(4)
	was := etcd.state()
	file := save(t, etcd.store)
	orlop := startImported(t, file, "--bump-revision", "1000000", "--mark-compacted")
	was.Revision += 1000000
	mustEqual(t, "after the bump", orlop.state(), was)
	orlop.refusesBefore(was.Revision)
	// What etcdutl has bumped is understood as well.
	dir := filepath.Join(t.TempDir(), "restored")
	run(t, harness.EtcdutlBin, "snapshot", "restore", file, "--data-dir", dir, "--bump-revision", "1000000", "--mark-compacted")
	mustEqual(t, "from a bumped file", startImported(t, filepath.Join(dir, "member", "snap", "db")).state(), was)
	// No key has the revision that Orlop is at now. etcdutl goes on from there all the same.
	file, dir = save(t, orlop.store), filepath.Join(t.TempDir(), "restored again")
	mustEqual(t, "back in etcd", startRestored(t, file).state(), was)
	run(t, harness.EtcdutlBin, "snapshot", "restore", file, "--data-dir", dir, "--bump-revision", "1000000", "--mark-compacted")
	was.Revision += 1000000
	mustEqual(t, "bumped twice", startImported(t, filepath.Join(dir, "member", "snap", "db")).state(), was)
}

// Every write changes two keys alike, so a snapshot that is not of one revision has different ones.
func TestASnapshotUnderWritesIsOfOneRevision(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	orlop.write(40, func(number int) []*pb.RequestOp {
		return []*pb.RequestOp{putOp(fmt.Sprintf("m-%d", number), strings.Repeat("v", 1<<18), 0)}
	})
	before := orlop.put("z", "start", 0)
	var stop atomic.Bool
	var writers sync.WaitGroup
	writers.Go(func() {
		for count := 0; !stop.Load(); count++ {
			value := fmt.Sprint(count)
			if _, err := orlop.kv.Txn(orlop.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
				putOp("a", value, 0), putOp("z", value, 0), putOp(fmt.Sprintf("m-%d", count%40), value+strings.Repeat("v", 1<<18), 0),
			}}); err != nil {
				t.Errorf("writing: %v", err)
				return
			}
		}
	})
	harness.Eventually(t, "the writer writes", func() bool { return orlop.state().Revision > before })
	var files []string
	for range 3 {
		files = append(files, save(t, orlop.store))
	}
	stop.Store(true)
	writers.Wait()
	for _, file := range files {
		imported := startImported(t, file).state()
		values := map[string]string{}
		newest := int64(0)
		for _, kv := range imported.KVs {
			values[string(kv.Key)] = string(kv.Value)
			newest = max(newest, kv.ModRevision)
		}
		if values["a"] != values["z"] || values["a"] == "" || newest != imported.Revision {
			t.Errorf("a = %q, z = %q, the newest change is of %d and the store at %d", values["a"], values["z"], newest, imported.Revision)
		}
		mustEqual(t, "etcd has the same", startRestored(t, file).state(), imported)
	}
}

func TestAFleetMovesOutThroughAServerThatDoesNotLead(t *testing.T) {
	t.Parallel()
	follower := connect(t, harness.StartOrlop(t, harness.Fleet(t)))
	follower.fill(0)
	was := follower.state()
	file := save(t, follower.store)
	statusIs(t, file, was)
	mustEqual(t, "in etcd", startRestored(t, file).state(), was)
}

// refused asserts that an import ends with this text on standard error, and leaves nothing that is served as a store.
func refused(t *testing.T, file, text string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	result := harness.Run(t, "", harness.Binary(t, harness.OrlopBin), "import", "--from-snapshot", file, "--data-dir", dir)
	if result.ExitCode != 1 || !strings.Contains(result.Stderr, text) || !strings.Contains(result.Stderr, file) {
		t.Errorf("exit code %d, expected 1, and %q about %s in:\n%s", result.ExitCode, text, file, result.Stderr)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("there is a data directory: %v", err)
	}
}

func TestWhatIsNoWholeSnapshotIsRefused(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(5)
	whole, err := os.ReadFile(save(t, etcd.store))
	if err != nil {
		t.Fatal(err)
	}
	write := func(name string, content []byte) string {
		file := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	flipped := append([]byte{}, whole...)
	flipped[len(flipped)/2] ^= 1
	refused(t, write("flipped", flipped), "its checksum does not match")
	refused(t, write("half", whole[:len(whole)/2/4096*4096]), "it is cut off")
	refused(t, write("odd", whole[:len(whole)-777]), "it is cut off")
	refused(t, write("text", []byte("hello")), "it is no bbolt file")
	refused(t, write("nothing", nil), "it is no bbolt file")
	refused(t, filepath.Join(t.TempDir(), "none"), "No such file")
}

// etcd acknowledges a write that its log has, and commits its own file a moment later.
func TestEtcdsOwnFileIsImportedOnlyWhenItIsWhole(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.fill(6)
	file := filepath.Join(etcd.store.DataDir, "member", "snap", "db")
	refused(t, file, "an etcd runs on it")
	// Faster than etcd commits, at least now and then: 100 ms.
	harness.Eventually(t, "a crash that leaves writes in the log only", func() bool {
		for number := range 50 {
			etcd.put(fmt.Sprintf("acknowledged-%d", number), "1", 0)
		}
		etcd.store.Kill9()
		dir := filepath.Join(t.TempDir(), "data")
		result := harness.Run(t, "", harness.Binary(t, harness.OrlopBin), "import", "--from-snapshot", file, "--data-dir", dir)
		if result.ExitCode != 0 {
			return true
		}
		etcd.store.Restart()
		return false
	})
	refused(t, file, "that etcd was not stopped cleanly")
	startImported(t, file, "--skip-hash-check")
	etcd.store.Restart()
	was := etcd.state()
	etcd.store.Stop()
	mustEqual(t, "of an etcd that was stopped", startImported(t, file).state(), was)
	alone, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	member := t.TempDir()
	copied := filepath.Join(member, "snap", "db")
	if err := errors.Join(os.Mkdir(filepath.Dir(copied), 0o700), os.WriteFile(copied, alone, 0o600)); err != nil {
		t.Fatal(err)
	}
	refused(t, copied, "etcd's log does not lie beside it")
	// As where the log has a disk of its own, which is not mounted.
	if err := os.Mkdir(filepath.Join(member, "wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	refused(t, copied, "etcd's log does not lie beside it")
	mustEqual(t, "of a copy", startImported(t, copied, "--skip-hash-check").state(), was)
}

func TestAServerDoesNotBeginAnEmptyStoreWhereAnEtcdHasItsData(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcd.put("a", "1", 0)
	etcd.store.Stop()
	end := harness.NewOrlop(t, harness.DataDir(etcd.store.DataDir)).TryRestart()
	if end == nil || end.ExitCode != 1 || !strings.Contains(end.Stderr, "is etcd's") || !strings.Contains(end.Stderr, "`orlop migrate`") {
		t.Errorf("a server on etcd's directory: %+v", end)
	}
	if left, err := os.ReadDir(etcd.store.DataDir); err != nil || len(left) != 1 {
		t.Errorf("in etcd's directory there is %v: %v", left, err)
	}
}

func TestANewestRevisionThatTikvWouldNotTakeIsRefusedBeforeAnythingIsWritten(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	for _, letter := range "abcdefg" {
		etcd.put(strings.Repeat(string(letter), 1<<20), "", 0)
	}
	etcdctl(t, etcd.store, "del", "a", "z")
	file := save(t, etcd.store)
	result := harness.Run(t, "", harness.Binary(t, harness.OrlopBin),
		"import", "--from-snapshot", file, "--engine", "tikv", "--pd-endpoints", "127.0.0.1:1")
	if result.ExitCode != 1 || !strings.Contains(result.Stderr, "has changed 7 keys") {
		t.Errorf("exit code %d:\n%s", result.ExitCode, result.Output())
	}
}

func TestUsersAreRefused(t *testing.T) {
	t.Parallel()
	etcd := connect(t, harness.StartEtcd(t))
	etcdctl(t, etcd.store, "user", "add", "somebody:secret")
	refused(t, save(t, etcd.store), "Orlop has none of them")
}

func TestADirectoryThatIsNotEmptyIsLeftAlone(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	orlop.put("a", "1", 0)
	file := save(t, orlop.store)
	orlop.store.Stop()
	result := harness.Run(t, "", harness.Binary(t, harness.OrlopBin), "import", "--from-snapshot", file, "--data-dir", orlop.store.DataDir)
	if result.ExitCode != 1 || !strings.Contains(result.Stderr, "is not empty") {
		t.Errorf("exit code %d: %s", result.ExitCode, result.Stderr)
	}
	orlop.store.Restart()
	if got := orlop.state(); got.Revision != 2 {
		t.Errorf("the store that was there is at revision %d", got.Revision)
	}
}

// The import is killed when it has begun to write. A server either finds it whole or does not start.
func TestAnImportThatIsKilledIsNotServed(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	orlop.write(100, func(number int) []*pb.RequestOp {
		return []*pb.RequestOp{putOp(fmt.Sprintf("key-%d", number), strings.Repeat("v", 1<<20), 0)}
	})
	was := orlop.state()
	file := save(t, orlop.store)
	cut := 0
	for range 5 {
		dir := filepath.Join(t.TempDir(), "data")
		cmd := exec.Command(harness.Binary(t, harness.OrlopBin), "import", "--from-snapshot", file, "--data-dir", dir)
		stderr, err := cmd.StderrPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		told, piece := "", make([]byte, 256)
		for !strings.Contains(told, "writing the keys") {
			length, err := stderr.Read(piece)
			if err != nil {
				t.Fatalf("the import ended before it wrote: %v\n%s", err, told)
			}
			told += string(piece[:length])
		}
		_ = cmd.Process.Signal(syscall.SIGKILL)
		_ = cmd.Wait()
		server := harness.NewOrlop(t, harness.DataDir(dir))
		if end := server.TryRestart(); end != nil {
			cut++
			if end.ExitCode != 1 || !strings.Contains(end.Stderr, "an import was begun here and not finished") {
				t.Errorf("exit code %d:\n%s", end.ExitCode, end.Stderr)
			}
			continue
		}
		mustEqual(t, "after an import that ended before it was killed", connect(t, server).state(), was)
	}
	if cut == 0 {
		t.Error("every import was done before it could be killed")
	}
}

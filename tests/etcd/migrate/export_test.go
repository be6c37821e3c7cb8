package migrate

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/orlop/orlop/tests/harness"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// exported has `orlop export` write the snapshot of a store that no server uses.
func exported(t *testing.T, dir string, was state) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "exported.db")
	said := run(t, harness.OrlopBin, "export", "-o", "json", "--data-dir", dir, "--to-snapshot", file)
	var told struct{ Keys, Leases, Revision int64 }
	if err := json.Unmarshal([]byte(said), &told); err != nil {
		t.Fatalf("it printed %q: %v", said, err)
	}
	if told.Keys != int64(len(was.KVs)) || told.Leases != int64(len(was.Leases)) || told.Revision != was.Revision {
		t.Errorf("it said %+v of %d keys and %d leases at revision %d", told, len(was.KVs), len(was.Leases), was.Revision)
	}
	return file
}

// statusIs asserts what the real etcdutl says of a snapshot.
func statusIs(t *testing.T, file string, was state) {
	t.Helper()
	var status struct {
		Revision int64
		TotalKey int
		Version  string
	}
	told := run(t, harness.EtcdutlBin, "snapshot", "status", file, "--write-out", "json")
	if err := json.Unmarshal([]byte(told), &status); err != nil {
		t.Fatalf("%v: %s", err, told)
	}
	if status.Revision != was.Revision || status.TotalKey != len(was.KVs) || status.Version != "3.6.0" {
		t.Errorf("etcdutl says %+v, expected revision %d and %d keys", status, was.Revision, len(was.KVs))
	}
}

// refusesWatchesBefore asserts that a watch from below this revision is told that it is compacted.
func (c *client) refusesWatchesBefore(revision int64) {
	c.t.Helper()
	stream, err := c.watch.Watch(c.ctx)
	if err != nil {
		c.t.Fatal(err)
	}
	create := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: revision - 1}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		c.t.Fatal(err)
	}
	for {
		response, err := stream.Recv()
		if err != nil {
			c.t.Fatalf("watching from %d: %v", revision-1, err)
		}
		if len(response.Events) > 0 {
			c.t.Fatalf("a watch from %d is told of %v, expected that it is compacted", revision-1, response.Events)
		}
		if response.Canceled {
			if response.CompactRevision != revision {
				c.t.Errorf("a watch from %d is told of the compacted revision %d, expected %d", revision-1, response.CompactRevision, revision)
			}
			return
		}
	}
}

// A stopped store, one whose process was killed, one that was compacted, and one with several partitions.
func TestAStoppedOrlopGoesBackToEtcd(t *testing.T) {
	t.Parallel()
	splits := harness.Flags("--initial-partition-splits", "/registry/b/,/registry/c/,staying")
	for name, flags := range map[string][]harness.Option{"stopped": nil, "killed": nil, "compacted": nil, "split": {splits}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			orlop := connect(t, harness.StartOrlop(t, flags...))
			orlop.fill(uint64(len(name)))
			if name == "compacted" {
				if _, err := orlop.kv.Compact(orlop.ctx, &pb.CompactionRequest{Revision: 300}); err != nil {
					t.Fatal(err)
				}
			}
			was := orlop.state()
			if name == "killed" {
				orlop.store.Kill9()
			} else {
				orlop.store.Stop()
			}
			file := exported(t, orlop.store.DataDir, was)
			statusIs(t, file, was)
			// The store itself is what it was.
			orlop.store.Restart()
			mustEqual(t, "after the export", orlop.state(), was)
			etcd := startRestored(t, file)
			etcd.refusesWatchesBefore(was.Revision)
			moved(t, orlop, etcd, was)
		})
	}
}

// There and back again: every field is kept, and no revision comes twice.
func TestAnEtcdMovesInAndBack(t *testing.T) {
	t.Parallel()
	first := connect(t, harness.StartEtcd(t))
	first.fill(11)
	was := first.state()
	orlop := startImported(t, save(t, first.store))
	mustEqual(t, "in Orlop", orlop.state(), was)
	for number := range 20 {
		orlop.put(fmt.Sprintf("while in Orlop %d", number%7), fmt.Sprint(number), []int64{0, 77}[number%2])
	}
	orlop.txn(deleteOp("staying"), deleteOp("while in Orlop 3"))
	was = orlop.state()
	orlop.store.Stop()
	etcd := startRestored(t, exported(t, orlop.store.DataDir, was))
	mustEqual(t, "back in etcd", etcd.state(), was)
	etcd.refusesWatchesBefore(was.Revision)
	if _, err := etcd.lease.LeaseRevoke(etcd.ctx, &pb.LeaseRevokeRequest{ID: 77}); err != nil {
		t.Fatal(err)
	}
	for _, kv := range etcd.state().KVs {
		if kv.Lease == 77 {
			t.Errorf("%q is there after its lease was revoked", kv.Key)
		}
	}
}

func TestAnEmptyStoreIsExportedToo(t *testing.T) {
	t.Parallel()
	orlop := connect(t, harness.StartOrlop(t))
	orlop.store.Stop()
	was := state{Revision: 1}
	file := exported(t, orlop.store.DataDir, was)
	mustEqual(t, "in etcd", startRestored(t, file).state(), was)
	mustEqual(t, "in Orlop", startImported(t, file).state(), was)
}

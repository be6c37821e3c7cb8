package server

import (
	"slices"
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/testutils"
)

// walks notes through which keys a store is told to go in search of locks.
type walks struct {
	testutils.MVCCStore
	spans chan [2]string
}

func (w walks) ScanLock(start, end []byte, maxTS uint64) ([]*kvrpcpb.LockInfo, error) {
	w.spans <- [2]string{string(start), string(end)}
	return w.MVCCStore.ScanLock(start, end, maxTS)
}

func (w walks) ResolveLock(start, end []byte, startTS, commitTS uint64) error {
	w.spans <- [2]string{string(start), string(end)}
	return w.MVCCStore.ResolveLock(start, end, startTS, commitTS)
}

// lock has the transaction lock each key for its name as the value.
func (c *client) lock(startTS uint64, keys ...string) {
	c.t.Helper()
	for _, key := range keys {
		_, err := c.prewrite(key, key, startTS)
		must(c.t, err)
	}
}

// lockedAt are the locked keys in the region of this one.
func (c *client) lockedAt(key string) (keys []string) {
	c.t.Helper()
	store, region := c.at(key)
	response, err := store.KvScanLock(c.ctx, &kvrpcpb.ScanLockRequest{Context: region, MaxVersion: c.now()})
	must(c.t, err)
	for _, lock := range response.Locks {
		keys = append(keys, string(lock.Key))
	}
	return keys
}

// resolveAt sends the request to the region of the key.
func (c *client) resolveAt(key string, request *kvrpcpb.ResolveLockRequest) {
	c.t.Helper()
	store, region := c.at(key)
	request.Context = region
	response, err := store.KvResolveLock(c.ctx, request)
	if err != nil || response.RegionError != nil || response.Error != nil {
		c.t.Fatalf("resolve: %v, %v", response, err)
	}
}

func TestLocksAreFoundAndResolvedWithoutALookAtOtherKeys(t *testing.T) {
	c := start(t, Options{})
	client := c.server.backend.(*cluster).client
	spans := make(chan [2]string, 16)
	client.MvccStore = walks{client.MvccStore, spans}
	c.put("a", "1")
	startTS := c.now()
	c.lock(startTS, "b")
	c.put("c", "1")
	c.lockedAt("b")
	c.resolveAt("b", &kvrpcpb.ResolveLockRequest{StartVersion: startTS})
	c.lockedAt("b")
	close(spans)
	var walked [][2]string
	for span := range spans {
		walked = append(walked, span)
	}
	if want := [][2]string{{"b", "b\x00"}, {"b", "b\x00"}}; !slices.Equal(walked, want) {
		t.Errorf("went through %q, want %q", walked, want)
	}
}

func TestResolvingEndsTheLocksOfItsTransactionsInItsRegion(t *testing.T) {
	c := start(t, Options{Splits: []string{"m"}})
	committed, rolledBack, alive := c.now(), c.now(), c.now()
	c.lock(committed, "a", "d", "x")
	c.lock(rolledBack, "b")
	c.lock(alive, "c")
	// Neither the refusal of a second holder nor its end takes the lock from the first.
	late := c.now()
	c.lock(late, "a")
	store, region := c.at("a")
	_, err := store.KvBatchRollback(c.ctx, &kvrpcpb.BatchRollbackRequest{
		Context: region, StartVersion: late, Keys: [][]byte{[]byte("a")},
	})
	must(t, err)
	c.resolveAt("a", &kvrpcpb.ResolveLockRequest{
		TxnInfos: []*kvrpcpb.TxnInfo{{Txn: committed, Status: c.now()}, {Txn: rolledBack}},
	})
	if left := slices.Concat(c.lockedAt("a"), c.lockedAt("x")); !slices.Equal(left, []string{"c", "x"}) {
		t.Errorf("still locked: %q", left)
	}
	if a, b := c.get("a", c.now()), c.get("b", c.now()); string(a.Value) != "a" || !b.NotFound {
		t.Errorf("the committed key: %v; the other: %v", a, b)
	}
}

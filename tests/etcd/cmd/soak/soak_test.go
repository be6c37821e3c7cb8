package main

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/orlop/orlop/tests/harness"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func says(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("want an error with %q, got %v", want, err)
	}
}

func fresh(t *testing.T) *clientv3.Client {
	client, err := clientv3.NewFromURL(harness.StartOrlop(t).Endpoint)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// untilListed ends a run at the first line that has writes and a list.
type untilListed func()

func (end untilListed) Write(line []byte) (int, error) {
	if columns := strings.Fields(string(line)); len(columns) == 9 && columns[1] != "0" && columns[6] != "0" {
		end()
	}
	return len(line), nil
}

func TestASoundStorePassesAndIsNotUsedTwice(t *testing.T) {
	for _, store := range []*harness.Store{harness.StartEtcd(t), harness.StartOrlop(t)} {
		o := options{endpoints: []string{store.Endpoint}, nodes: 50, length: 5 * time.Minute, reportEvery: time.Second, compactEvery: time.Hour}
		ctx, cancel := context.WithCancel(t.Context())
		if err := soak(ctx, o, untilListed(cancel)); !errors.Is(err, context.Canceled) {
			t.Fatalf("it ended by itself: %v", err)
		}
		says(t, soak(t.Context(), o, io.Discard), "give it an empty one")
	}
}

func TestAWriteThatIsGoneIsFoundUnlessOneWithoutAnAnswerExplainsIt(t *testing.T) {
	client, ctx := fresh(t), t.Context()
	w := resource{prefix: "/a/", objects: 1, bytes: 64}.writers(client, &tallies{}, newMirror("/a/", 1))[0]
	must(t, w.step(ctx))
	must(t, w.step(ctx))
	_, err := client.Delete(ctx, w.own[0].key)
	must(t, err)
	says(t, w.step(ctx), "was last written at revision 3, and is at 0")

	w.own[0].maybePut = true
	says(t, w.step(ctx), "is at 0")
	w.own[0].maybeDeleted = true
	says(t, w.own[0].learn(&clientv3.GetResponse{Kvs: []*mvccpb.KeyValue{{ModRevision: 2}}}), "is at 2")
	must(t, w.step(ctx))
}

func TestAWatchThatStandsStillIsFound(t *testing.T) {
	client, ctx, seen, m := fresh(t), t.Context(), &tallies{}, newMirror("/a/", 1)
	must(t, resource{prefix: "/a/", objects: 1, bytes: 64}.writers(client, seen, m)[0].fill(ctx))
	says(t, m.catchUp(ctx, 50*time.Millisecond), "does not get to revision 2")
	must(t, m.apply((<-client.Watch(ctx, "/a/", clientv3.WithPrefix(), clientv3.WithRev(2))).Events, seen))
	must(t, m.catchUp(ctx, requestTimeMax))
}

func TestAStoreThatIsTooSmallEndsTheRun(t *testing.T) {
	store := harness.StartOrlop(t, harness.Flags("--quota-backend-bytes=1048576"))
	o := options{endpoints: []string{store.Endpoint}, nodes: 5000, length: time.Second, reportEvery: time.Second, compactEvery: time.Hour}
	says(t, soak(t.Context(), o, io.Discard), "database space exceeded")
}

func TestEachEventThatIsLeftOutOrRepeatedIsFoundByTheNextOneOrByAList(t *testing.T) {
	client, ctx, seen := fresh(t), t.Context(), &tallies{}
	put := clientv3.OpPut
	changes := []clientv3.Op{put("/a", "1"), put("/b", "1"), put("/a", "2"), put("/c", "1"), clientv3.OpDelete("/b"), put("/z", "1")}
	var told []*clientv3.Event
	watch := client.Watch(ctx, "/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(2))
	for _, change := range changes {
		_, err := client.Do(ctx, change)
		must(t, err)
		told = append(told, (<-watch).Events...)
	}
	judge := func(told ...[]*clientv3.Event) error {
		m := newMirror("/", 1)
		return errors.Join(m.apply(slices.Concat(told...), seen), m.check(ctx, client, seen))
	}
	must(t, judge(told))
	// Without the last one a mirror is only behind.
	for i, want := range []string{"replaces", "replaces", "of /a, and the watch", "counts 3", "counts 3"} {
		says(t, judge(told[:i], told[i+1:]), want)
		says(t, judge(told[:i+1], told[i:]), "replaces")
	}
	says(t, judge(told[1:2], told[:1]), "came after")
}

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Of one resource. Each has one request under way.
	writersMax = 64
	// Kubernetes keeps events for an hour. Here they have to come and go within a run.
	eventTTLSeconds = 300
	// kube-apiserver's --lease-reuse-duration-seconds.
	leaseReuse = time.Minute
)

// A resource is objects of a kind, and what happens to them.
type resource struct {
	prefix         string
	objects, bytes int
	// Each object is written once in this time.
	period time.Duration
	// So large a share of these writes deletes it. The next one creates an object of another name.
	deleted float64
	// Each write creates an object, which goes with its lease.
	expires bool
}

// resourcesOf has the kubelet's periods for leases and for a node's status. Sizes and the other rates are guesses at a busy cluster.
func resourcesOf(nodes int) []resource {
	return []resource{
		{prefix: "/registry/leases/", objects: nodes, bytes: 512, period: 10 * time.Second},
		{prefix: "/registry/minions/", objects: nodes, bytes: 8 << 10, period: 5 * time.Minute},
		{prefix: "/registry/pods/", objects: 30 * nodes, bytes: 2 << 10, period: 25 * time.Minute, deleted: 0.2},
		{prefix: "/registry/events/", objects: nodes, bytes: 512, period: 100 * time.Second, expires: true},
	}
}

func (r resource) writers(client *clientv3.Client, seen *tallies, m *mirror) []*writer {
	writers := make([]*writer, min(r.objects, writersMax))
	for i := range writers {
		writers[i] = &writer{resource: r, client: client, seen: seen, mirror: m, own: make([]object, (r.objects+i)/len(writers))}
	}
	return writers
}

// An object as its only writer knows it. The zero value is one that is yet to be named.
type object struct {
	key      string
	revision int64
	// A write since that revision had no answer, and may have happened.
	maybePut, maybeDeleted bool
}

// A writer goes round its objects.
type writer struct {
	resource
	client   *clientv3.Client
	seen     *tallies
	mirror   *mirror
	own      []object
	next     int
	lease    clientv3.LeaseID
	leasedAt time.Time
}

// fill creates the objects as fast as the store takes them, and gives up at the first request that fails.
func (w *writer) fill(ctx context.Context) error {
	for range w.own {
		if err := errors.Join(w.step(ctx), w.seen.failures.LastFailure()); err != nil {
			return fmt.Errorf("filling the store: %w", err)
		}
	}
	return nil
}

// run writes at the pace of the resource.
func (w *writer) run(ctx context.Context) error {
	// Or all would write at the same moment, and share far more commits than kubelets do.
	interval := w.period / time.Duration(len(w.own))
	select {
	case <-ctx.Done():
	case <-time.After(rand.N(interval)):
	}
	return every(ctx, interval, func() error { return w.step(ctx) })
}

// step makes one write, as kube-apiserver does. Its error is a fault of the store's data.
func (w *writer) step(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeMax)
	defer cancel()
	if w.seen.failures.Failed(w.grantLease(ctx)) {
		return nil
	}
	o := &w.own[w.next%len(w.own)]
	if o.key == "" || w.expires {
		*o = object{key: fmt.Sprintf("%snamespace-%03d/some-name-%016x", w.prefix, rand.N(500), rand.Uint64())}
	}
	begun := time.Now()
	change := clientv3.OpPut(o.key, valueAt(begun, w.bytes), clientv3.WithLease(w.lease))
	if o.revision > 0 && rand.Float64() < w.deleted {
		change = clientv3.OpDelete(o.key)
	}
	unchanged := clientv3.Compare(clientv3.ModRevision(o.key), "=", o.revision)
	answer, err := w.client.Txn(ctx).If(unchanged).Then(change).Else(clientv3.OpGet(o.key)).Commit()
	w.seen.writes.Took(begun)
	switch {
	case w.seen.failures.Failed(err):
		o.maybePut, o.maybeDeleted = o.maybePut || change.IsPut(), o.maybeDeleted || change.IsDelete()
	case !answer.Succeeded:
		return o.learn((*clientv3.GetResponse)(answer.Responses[0].GetResponseRange()))
	case change.IsDelete():
		*o = object{}
	default:
		*o = object{key: o.key, revision: answer.Header.Revision}
		w.mirror.expect(o.revision)
		w.next++
	}
	return nil
}

// learn takes what the store has instead of o, if a write without an answer explains it.
func (o *object) learn(found *clientv3.GetResponse) error {
	var now object
	if len(found.Kvs) > 0 {
		now = object{key: o.key, revision: found.Kvs[0].ModRevision}
	}
	if explained := (o.maybePut && now.revision > o.revision) || (o.maybeDeleted && now.revision == 0); !explained {
		return fmt.Errorf("%s was last written at revision %d, and is at %d", o.key, o.revision, now.revision)
	}
	*o = now
	return nil
}

func (w *writer) grantLease(ctx context.Context) error {
	if !w.expires || time.Since(w.leasedAt) < leaseReuse {
		return nil
	}
	granted, err := w.client.Grant(ctx, eventTTLSeconds)
	if err == nil {
		w.lease, w.leasedAt = granted.ID, time.Now()
	}
	return err
}

// valueAt makes a value that tells its time, and can be compressed to a quarter.
func valueAt(now time.Time, bytes int) string {
	value := binary.BigEndian.AppendUint64(make([]byte, 0, bytes), uint64(now.UnixNano()))
	for len(value) < bytes/4 {
		value = binary.BigEndian.AppendUint64(value, rand.Uint64())
	}
	return string(value[:bytes])
}

// timeOf is that of valueAt.
func timeOf(value []byte) time.Time {
	var nanos [8]byte
	copy(nanos[:], value)
	return time.Unix(0, int64(binary.BigEndian.Uint64(nanos[:])))
}

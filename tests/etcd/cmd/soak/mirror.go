package main

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The page of kube-apiserver's watch cache.
const pageKeys = 10000

// A version of an object. The zero value is that of none.
type version struct {
	revision int64
	checksum uint32
}

func versionOf(kv *mvccpb.KeyValue) version {
	return version{kv.GetModRevision(), crc32.ChecksumIEEE(kv.GetValue())}
}

// A mirror is the objects of a prefix as one watch tells them, like kube-apiserver's watch cache.
type mirror struct {
	prefix   string
	mutex    sync.Mutex
	revision int64
	objects  map[string]version
	// The newest put that was acknowledged.
	expected int64
}

// newMirror is of a prefix that has no objects at this revision.
func newMirror(prefix string, revision int64) *mirror {
	return &mirror{prefix: prefix, revision: revision, objects: map[string]version{}}
}

func (m *mirror) follow(ctx context.Context, client *clientv3.Client, seen *tallies) error {
	// A stream of its own, as each resource has in kube-apiserver.
	watcher := clientv3.NewWatcher(client)
	defer watcher.Close()
	how := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithRev(m.revision + 1)}
	for answer := range watcher.Watch(ctx, m.prefix, how...) {
		if err := answer.Err(); err != nil {
			return fmt.Errorf("the watch of %s broke off behind revision %d: %w", m.prefix, m.revision, err)
		}
		if err := m.apply(answer.Events, seen); err != nil {
			return err
		}
	}
	return fmt.Errorf("the watch of %s ended behind revision %d", m.prefix, m.revision)
}

// apply takes the events of one answer, which are whole revisions.
func (m *mirror) apply(changes []*clientv3.Event, seen *tallies) error {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, change := range changes {
		key, now := string(change.Kv.Key), versionOf(change.Kv)
		if now.revision < m.revision {
			return fmt.Errorf("an event of %s at revision %d came after one at %d", key, now.revision, m.revision)
		}
		if before := versionOf(change.PrevKv); before != m.objects[key] {
			return fmt.Errorf("an event of %s at revision %d replaces %+v, and the one before it left %+v", key, now.revision, before, m.objects[key])
		}
		m.revision = now.revision
		if change.Type == clientv3.EventTypeDelete {
			delete(m.objects, key)
			continue
		}
		m.objects[key] = now
		seen.events.Took(timeOf(change.Kv.Value))
	}
	return nil
}

func (m *mirror) expect(revision int64) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.expected = max(m.expected, revision)
}

// catchUp waits for all puts that are acknowledged by now: a watch that stands still agrees with every list at its revision.
func (m *mirror) catchUp(ctx context.Context, patience time.Duration) error {
	m.mutex.Lock()
	expected := m.expected
	m.mutex.Unlock()
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("the watch of %s does not get to revision %d", m.prefix, expected))
	defer cancel()
	return every(ctx, 10*time.Millisecond, func() error {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		if m.revision >= expected {
			return errDone
		}
		return nil
	})
}

// check compares the mirror with a list at its revision.
func (m *mirror) check(ctx context.Context, client *clientv3.Client, seen *tallies) error {
	m.mutex.Lock()
	revision, left := m.revision, maps.Clone(m.objects)
	m.mutex.Unlock()
	begun, end := time.Now(), clientv3.GetPrefixRangeEnd(m.prefix)
	for from, more := m.prefix, true; more; {
		ctx, cancel := context.WithTimeout(ctx, requestTimeMax)
		page, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithRev(revision), clientv3.WithLimit(pageKeys))
		cancel()
		if seen.failures.Failed(err) {
			return nil
		}
		if page.Count != int64(len(left)) {
			return fmt.Errorf("a list at revision %d counts %d objects from %q on, and the watch %d", revision, page.Count, from, len(left))
		}
		for _, kv := range page.Kvs {
			key := string(kv.Key)
			if versionOf(kv) != left[key] {
				return fmt.Errorf("a list at revision %d has %+v of %s, and the watch %+v", revision, versionOf(kv), key, left[key])
			}
			delete(left, key)
			from = key + "\x00"
		}
		more = page.More
	}
	if len(left) > 0 {
		return fmt.Errorf("a list of %s at revision %d lacks %d objects", m.prefix, revision, len(left))
	}
	seen.lists.Took(begun)
	return nil
}

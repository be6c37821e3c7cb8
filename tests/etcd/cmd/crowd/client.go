package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The size of kubectl's pages.
	pageObjects = 500
	// The store is filled by transactions of so many puts or bytes at most, which etcd's defaults allow.
	fillPutsMax, fillBytesMax = 128, 1 << 20
	// A store that has this key is the crowd's.
	markKey = "crowd"
)

var kinds = map[string]struct {
	about string
	reads bool
	step  func(*client, context.Context) error
}{
	"get":    {"gets any of the keys", true, (*client).get},
	"list":   {"lists a page of 500 from any of the keys on", true, (*client).list},
	"stream": {"lists all of the keys by RangeStream", true, (*client).stream},
	"put":    {"puts any of the keys", false, (*client).put},
	"lease":  {"keeps a lease alive: a step is a renewal, timed from the one before, and a failure is a lease that is lost", false, (*client).holdLease},
	"watch":  {"watches one key, and each client the next: a step is an event of a put of the crowd, timed from its begin", false, (*client).watch},
}

// A client is one of a group.
type client struct {
	*group
	etcd   *clientv3.Client
	number int
	value  string
}

func (c *client) run(ctx context.Context) {
	// Or they would all ask at the same moments for ever.
	sleep(ctx, rand.N(c.pause+1))
	for step := kinds[c.kind].step; ctx.Err() == nil; sleep(ctx, c.pause) {
		if err := step(c, ctx); err != nil && ctx.Err() == nil {
			c.seen.Failed(err)
			sleep(ctx, failurePause)
		}
	}
}

func (g *group) key(number int) string {
	return fmt.Sprintf("%s%08d", g.prefix, number%g.keys)
}

func (c *client) do(ctx context.Context, op clientv3.Op) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	begun := time.Now()
	_, err := c.etcd.Do(ctx, op)
	if err == nil {
		c.seen.Took(begun)
	}
	return err
}

func (c *client) get(ctx context.Context) error {
	return c.do(ctx, clientv3.OpGet(c.key(rand.Int())))
}

func (c *client) list(ctx context.Context) error {
	rest := clientv3.WithRange(clientv3.GetPrefixRangeEnd(c.prefix))
	return c.do(ctx, clientv3.OpGet(c.key(rand.Int()), rest, clientv3.WithLimit(pageObjects)))
}

func (c *client) stream(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	begun := time.Now()
	pieces, err := c.etcd.GetStream(ctx, c.prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	for piece := range pieces {
		if err := piece.Err(); err != nil {
			return err
		}
	}
	c.seen.Took(begun)
	return nil
}

// put begins its value with the time, for those who watch.
func (c *client) put(ctx context.Context) error {
	stamp := time.Now().Format(time.RFC3339Nano) + " "
	return c.do(ctx, clientv3.OpPut(c.key(rand.Int()), stamp+c.value[min(len(stamp), len(c.value)):]))
}

var errLeaseLost = errors.New("a lease is lost")

// holdLease asks for a lease until it has one, as that is not what is counted.
func (c *client) holdLease(ctx context.Context) error {
	asking, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	lease, err := c.etcd.Grant(asking, int64(c.ttl/time.Second))
	if err != nil {
		sleep(ctx, failurePause)
		return nil
	}
	renewals, err := c.etcd.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	for before := time.Now(); <-renewals != nil; before = time.Now() {
		c.seen.Took(before)
	}
	return errLeaseLost
}

// watch ends where kube-apiserver's would: at a server that has no leader.
func (c *client) watch(ctx context.Context) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for answer := range c.etcd.Watch(ctx, c.key(c.number)) {
		if err := answer.Err(); err != nil {
			return err
		}
		for _, event := range answer.Events {
			stamp, _, _ := strings.Cut(string(event.Kv.Value), " ")
			if begun, err := time.Parse(time.RFC3339Nano, stamp); err == nil {
				c.seen.Took(begun)
			}
		}
	}
	return errors.New("a watch has ended")
}

// fill puts the keys of the groups that read.
func fill(ctx context.Context, o options) error {
	etcd, err := connect(o.endpoints, o.tls, nil)
	if err != nil {
		return err
	}
	defer etcd.Close()
	if err := claim(ctx, etcd, o.groups[0].timeout); err != nil {
		return err
	}
	for _, g := range o.groups {
		value := strings.Repeat("x", g.bytes)
		for next := 0; kinds[g.kind].reads && next < g.keys; {
			var puts []clientv3.Op
			for ; next < g.keys && len(puts) < fillPutsMax && len(puts)*g.bytes < fillBytesMax/2; next++ {
				puts = append(puts, clientv3.OpPut(g.key(next), value))
			}
			asking, cancel := context.WithTimeout(ctx, time.Minute)
			_, err := etcd.Txn(asking).Then(puts...).Commit()
			if cancel(); err != nil {
				return fmt.Errorf("filling %s: %w", g.prefix, err)
			}
		}
	}
	return nil
}

// claim refuses a store that others use: kube-apiserver could not decode what is written.
func claim(ctx context.Context, etcd *clientv3.Client, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	count := clientv3.WithCountOnly()
	found, err := etcd.Txn(ctx).Then(clientv3.OpGet(markKey, count), clientv3.OpGet("", clientv3.WithPrefix(), count)).Commit()
	if err != nil {
		return fmt.Errorf("no answer from %s: %w", etcd.Endpoints(), err)
	}
	if found.Responses[0].GetResponseRange().Count == 0 && found.Responses[1].GetResponseRange().Count > 0 {
		return errors.New("the store has keys of others, and nothing was written: give it an empty one")
	}
	_, err = etcd.Put(ctx, markKey, "")
	return err
}

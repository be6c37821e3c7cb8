// Command soak uses a store as a Kubernetes cluster does, at a steady rate and for as long as it is told, and prints a line for each
// minute. It shows what a bench on a fresh store cannot: what grows or slows down with age.
//
// It ends with status 1 when an acknowledged write is gone, a watch breaks off, stands still or leaves a change out, or a list differs from what
// a watch has told. Once the store is filled, requests that fail are only counted,
// so servers may be stopped and killed meanwhile.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// How long a request may take: kube-apiserver's --request-timeout.
const requestTimeMax = time.Minute

type options struct {
	endpoints, metrics                []string
	nodes                             int
	length, reportEvery, compactEvery time.Duration
}

func main() {
	var o options
	endpoints := flag.String("endpoints", "127.0.0.1:2379", "the servers of an empty store, without TLS, with commas between them")
	metrics := flag.String("metrics", "", "URLs of metrics, with commas between them: CPU and memory of these processes are printed")
	flag.IntVar(&o.nodes, "nodes", 5000, "the size of the cluster; each node has 30 pods")
	flag.DurationVar(&o.length, "for", time.Hour, "how long to go on when the store is filled")
	flag.DurationVar(&o.reportEvery, "report-every", time.Minute, "the time between two lines, and between two lists of everything")
	flag.DurationVar(&o.compactEvery, "compact-every", 5*time.Minute, "as kube-apiserver's --etcd-compaction-interval")
	flag.Parse()
	if flag.NArg() > 0 || o.nodes < 1 || min(o.length, o.reportEvery, o.compactEvery) <= 0 {
		fmt.Fprintln(os.Stderr, "soak: it takes only flags, and numbers and times above 0: see -help")
		os.Exit(2)
	}
	o.endpoints = strings.Split(*endpoints, ",")
	o.metrics = strings.FieldsFunc(*metrics, func(r rune) bool { return r == ',' })
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := soak(ctx, o, os.Stdout); err != nil && ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, "soak:", err)
		os.Exit(1)
	}
}

// soak returns what was wrong with the store, or why ctx has ended; nil when the time is over.
func soak(ctx context.Context, o options, out io.Writer) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: o.endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	revision, err := revisionOfEmpty(ctx, client)
	if err != nil {
		return err
	}
	var tasks, filling sync.WaitGroup
	defer tasks.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	start := func(group *sync.WaitGroup, task func() error) {
		group.Go(func() {
			if err := task(); err != nil {
				end(err)
			}
		})
	}
	var seen tallies
	var mirrors []*mirror
	var writers []*writer
	for _, r := range resourcesOf(o.nodes) {
		m := newMirror(r.prefix, revision)
		mirrors, writers = append(mirrors, m), append(writers, r.writers(client, &seen, m)...)
		start(&tasks, func() error { return m.follow(ctx, client, &seen) })
	}
	fmt.Fprintln(out, "filling the store")
	for _, w := range writers {
		start(&filling, func() error { return w.fill(ctx) })
	}
	if filling.Wait(); ctx.Err() != nil {
		return context.Cause(ctx)
	}
	for _, w := range writers {
		start(&tasks, func() error { return w.run(ctx) })
	}
	for _, m := range mirrors {
		start(&tasks, func() error {
			return every(ctx, o.reportEvery, func() error { return m.check(ctx, client, &seen) })
		})
	}
	start(&tasks, func() error { return compact(ctx, client, o.compactEvery, &seen) })
	err = report(ctx, o, &seen, out)
	for _, m := range mirrors {
		if err == nil {
			err = m.catchUp(ctx, requestTimeMax)
		}
	}
	return err
}

// revisionOfEmpty refuses a store that is in use: it would be compacted, and kube-apiserver could not decode what is written.
func revisionOfEmpty(ctx context.Context, client *clientv3.Client) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeMax)
	defer cancel()
	all, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, fmt.Errorf("no answer from %s: %w", client.Endpoints(), err)
	}
	if all.Count > 0 {
		return 0, errors.New("the store has keys, and nothing was written: give it an empty one")
	}
	return all.Header.Revision, nil
}

// compact does as kube-apiserver: each time to the revision that was the newest the time before.
func compact(ctx context.Context, client *clientv3.Client, interval time.Duration, seen *tallies) error {
	var before int64
	var beforeAt time.Time
	return every(ctx, interval, func() error {
		// The last one has waited for the store, and watches may not have come back yet.
		if time.Since(beforeAt) < interval/2 {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeMax)
		defer cancel()
		now, err := client.Put(ctx, "compact_rev_key", fmt.Sprint(before))
		if seen.failures.Failed(err) {
			return nil
		}
		if before > 0 {
			_, err = client.Compact(ctx, before)
			seen.failures.Failed(err)
		}
		before, beforeAt = now.Header.Revision, time.Now()
		return nil
	})
}

// errDone is how a step ends every without a fault.
var errDone = errors.New("done")

// every takes a step after each interval until one fails or ctx ends. Those that are missed are not made up for.
func every(ctx context.Context, interval time.Duration, step func() error) error {
	for ticks := time.Tick(interval); ; {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticks:
			if err := step(); err == errDone {
				return nil
			} else if err != nil {
				return err
			}
		}
	}
}

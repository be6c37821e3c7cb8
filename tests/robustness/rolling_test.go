package robustness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/orlop/orlop/tests/harness"
)

const (
	rollingRounds  = 4
	rollingClients = 18
	// Every one of these has been answered between two restarts, so that there are requests under way all the time.
	rollingBetween = 300
	// A leader that is asked to stop hands over, and nobody waits until its lease has run out.
	rollingLease = 120 * time.Second
	// Far more than that takes on a slow machine, and less than a lease.
	rollingPatience = 100 * time.Second
)

// What the servers have begun is finished before they end, and a server that is not ready yet gets no requests. So who has
// all endpoints, as kube-apiserver has, does not notice that each server is replaced.
func TestARollingRestartFailsNoRequest(t *testing.T) {
	f := startFleet(t, harness.StartTikv(t), nil, harness.Flags("--leader-lease", rollingLease.String()))
	client, err := clientv3.New(clientv3.Config{Endpoints: f.Endpoints()[:1], Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	harness.Eventually(t, "the client learns of the other servers from the one that it knows", func() bool {
		return client.Sync(t.Context()) == nil && len(client.Endpoints()) == len(f.members)
	})
	var stop atomic.Bool
	var answered atomic.Int64
	var waits longestWaits
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop.Store(true)
	begins := append(strings.Split(fleetSplits, ","), "/registry/pods")
	for number := range rollingClients {
		key := fmt.Sprintf("%s/rolling-%d", begins[number%len(begins)], number)
		clients.Go(func() {
			for count := 0; !stop.Load(); count++ {
				begun := time.Now()
				if err := writeOrRead(client, key, count); err != nil {
					t.Errorf("request %d of %s: %v", count, key, err)
				}
				waits.note(time.Since(begun))
				answered.Add(1)
			}
		})
	}
	for range rollingRounds {
		for _, m := range f.members {
			enough := answered.Load() + rollingBetween
			waits.begin()
			m.Restart()
			harness.Eventually(t, "requests are answered", func() bool { return answered.Load() >= enough })
		}
	}
	f.KeepRunning()
	t.Logf("%d requests over %d restarts", answered.Load(), rollingRounds*len(f.members))
	t.Logf("the longest that a request took, in each of them: %v", waits.all())
}

// longestWaits are measured and not judged: they depend on the machine.
type longestWaits struct {
	mu      sync.Mutex
	ofParts []time.Duration
}

// begin begins the next part of the test.
func (w *longestWaits) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ofParts = append(w.ofParts, 0)
}

func (w *longestWaits) note(wait time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.ofParts) - 1; last >= 0 {
		w.ofParts[last] = max(w.ofParts[last], wait.Round(time.Millisecond))
	}
}

func (w *longestWaits) all() []time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.ofParts)
}

// writeOrRead puts a number, or finds the one that was put last.
func writeOrRead(client *clientv3.Client, key string, count int) error {
	ctx, cancel := context.WithTimeout(context.Background(), rollingPatience)
	defer cancel()
	if count%4 != 3 {
		_, err := client.Txn(ctx).Then(clientv3.OpPut(key, fmt.Sprint(count))).Commit()
		return err
	}
	found, err := client.Get(ctx, key)
	if err == nil && (len(found.Kvs) != 1 || string(found.Kvs[0].Value) != fmt.Sprint(count-1)) {
		return fmt.Errorf("found %v, expected %d", found.Kvs, count-1)
	}
	return err
}

package kube_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	rollingRounds  = 2
	rollingWriters = 4
	// rollingGrace is how long a server may take to end before it is killed, which would fail writes: it promises 5 s, and the
	// rest is room for a busy machine.
	rollingGrace = 60 * time.Second
	// rollingBefore is how many acknowledged changes there are before the first server is stopped, and after the last.
	rollingBefore = 100
)

// rollingRestartFailsNoRequest stops and starts every server, one after the other, under writes: none of them fails,
// nothing is lost, and no watch has to begin anew.
func rollingRestartFailsNoRequest(s *suite) {
	s.failsNoRequest("rolling", func(int) error { return s.Store.Roll(s.Context(), rollingGrace) })
}

// splitsFailNoRequest splits the partition that is written and watched between its writers, and moves the new one: as above.
func splitsFailNoRequest(s *suite) {
	s.failsNoRequest("split", func(round int) error {
		return s.Store.SplitAndMove(s.Context(), fmt.Sprintf("/registry/configmaps/split/writer-%d", round+1))
	})
}

// failsNoRequest disturbs the store several times under load.
func (s *suite) failsNoRequest(namespace string, disturb func(round int) error) {
	var rounds []func()
	for round := range rollingRounds {
		rounds = append(rounds, func() { s.must(disturb(round)) })
	}
	for _, kind := range s.disturbUnderLoad(namespace, rollingWriters, rounds...) {
		s.Errorf("kube-apiserver has failed requests of this kind: %s", kind)
	}
}

// disturbUnderLoad runs the rounds while a new namespace is written, read and watched without a failure, also between them. It returns
// the kinds of requests of which kube-apiserver has failed any meanwhile.
func (s *suite) disturbUnderLoad(namespace string, writers int, rounds ...func()) (failed []string) {
	ns := s.namespace(namespace)
	defer s.expectHistoryKept(s.observeHistory())
	failedBefore := s.failedRequests()
	watchers := s.startWatchers(ns)
	objects := s.Client.CoreV1().ConfigMaps(ns)
	var acknowledged atomic.Int64
	stop := make(chan struct{})
	written := make([][]*record, writers)
	var tasks sync.WaitGroup
	for writer := range writers {
		tasks.Go(func() {
			var err error
			written[writer], err = writeUntil(s.Context(), objects, fmt.Sprintf("writer-%d", writer), stop, &acknowledged)
			if err != nil {
				s.Errorf("a write failed: %v", err)
			}
		})
	}
	tasks.Go(func() {
		if err := s.readUntil(ns, stop); err != nil {
			s.Errorf("a read failed: %v", err)
		}
	})
	more := func() {
		enough := acknowledged.Load() + rollingBefore
		s.eventually("writes go on", func(context.Context) error {
			if count := acknowledged.Load(); count < enough {
				return fmt.Errorf("%d changes were acknowledged", count)
			}
			return nil
		})
	}
	more()
	for _, round := range rounds {
		round()
		more()
	}
	close(stop)
	tasks.Wait()
	records := s.settleAll(objects, slices.Concat(written...))
	s.Logf("%d objects over %d rounds", len(records), len(rounds))
	watchers.expect(s, records)
	for kind, count := range s.failedRequests() {
		if count != failedBefore[kind] {
			failed = append(failed, kind)
		}
	}
	return failed
}

// readUntil gets an object from the store, and lists others consistently, until that fails or it is told to stop.
func (s *suite) readUntil(ns string, stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		default:
		}
		if _, err := s.Client.CoreV1().Namespaces().Get(s.Context(), ns, metav1.GetOptions{}); err != nil {
			return err
		}
		if _, err := s.Client.CoreV1().ConfigMaps(ns).List(s.Context(), metav1.ListOptions{Limit: 10}); err != nil {
			return err
		}
	}
}

// failedRequests is how many of each kind the apiserver has answered with an error of its own or "try later". That counts those of
// controllers, the scheduler and nodes too, and those that client-go sends again without a word.
func (s *suite) failedRequests() map[string]string {
	s.Helper()
	counts := s.metric("apiserver_request_total")
	if len(counts) == 0 {
		s.Error("kube-apiserver does not count its requests")
	}
	maps.DeleteFunc(counts, func(kind, _ string) bool {
		return !strings.Contains(kind, `code="5`) && !strings.Contains(kind, `code="429"`)
	})
	return counts
}

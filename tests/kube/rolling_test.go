package kube_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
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

// failsNoRequest disturbs the store several times while a new namespace is written and watched.
func (s *suite) failsNoRequest(namespace string, disturb func(round int) error) {
	ns := s.namespace(namespace)
	defer s.expectHistoryKept(s.observeHistory())
	watchers := s.startWatchers(ns)
	maps := s.Client.CoreV1().ConfigMaps(ns)
	var acknowledged atomic.Int64
	stop := make(chan struct{})
	written := make([][]*record, rollingWriters)
	var tasks sync.WaitGroup
	for writer := range rollingWriters {
		tasks.Go(func() {
			var err error
			written[writer], err = writeUntil(s.Context(), maps, fmt.Sprintf("writer-%d", writer), stop, &acknowledged)
			if err != nil {
				s.Errorf("a write failed: %v", err)
			}
		})
	}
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
	for round := range rollingRounds {
		s.must(disturb(round))
		more()
	}
	close(stop)
	tasks.Wait()
	records := s.settleAll(maps, slices.Concat(written...))
	s.Logf("%d objects over %d rounds", len(records), rollingRounds)
	watchers.expect(s, records)
}

package kube_test

import (
	"context"
	"fmt"
	"time"
)

const (
	// sharingWriters each have a partition. A server shares commits while four are under way, and two more wait.
	sharingWriters = 10
	// sharingDelay is what a commit takes, so that those of the writers overlap.
	sharingDelay = 50 * time.Millisecond
	// sharingBatches is how many have to have shared one.
	sharingBatches = 100
)

// sharedCommitsLoseNothing has the changes of several partitions go to the engine together: no request fails, and each change
// is there and is watched once, in order.
func sharedCommitsLoseNothing(s *suite) {
	if !s.Store.TakesFaults() {
		s.Skip("this suite reaches a real TiKV directly, not through the server that delays commits")
	}
	ctx := s.Context()
	s.must(s.Store.ShareCommits(ctx, rollingGrace))
	for writer := range sharingWriters {
		s.must(s.Store.SplitAndMove(ctx, fmt.Sprintf("/registry/configmaps/sharing/writer-%d", writer)))
	}
	share := func() {
		before, err := s.Store.SharedBatches(ctx)
		s.must(err)
		s.must(s.Store.DelayCommits(ctx, sharingDelay))
		s.eventually("batches share commits", func(ctx context.Context) error {
			batches, err := s.Store.SharedBatches(ctx)
			if err == nil && batches < before+sharingBatches {
				err = fmt.Errorf("%d have", batches-before)
			}
			return err
		})
		s.must(s.Store.MendRegions(ctx))
	}
	for _, kind := range s.disturbUnderLoad("sharing", sharingWriters, share) {
		s.Errorf("kube-apiserver has failed requests of this kind: %s", kind)
	}
}

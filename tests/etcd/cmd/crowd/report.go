package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/orlop/orlop/tests/etcd/cmd/internal/tally"
)

// report prints lines until the time is over.
func report(ctx context.Context, o options, out io.Writer) error {
	fmt.Fprintln(out, "second  group    steps/s  p50 ms  p99 ms  max ms  failed")
	begun := time.Now()
	for before, ticks := begun, time.Tick(o.reportEvery); before.Sub(begun) < o.length; {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticks:
		}
		// A tick comes late in a crowd.
		now := time.Now()
		for i, g := range o.groups {
			fmt.Fprintf(out, "%6.1f  %d %-5s %s\n", now.Sub(begun).Seconds(), i+1, g.kind, columns(g.seen.Take(), now.Sub(before)))
		}
		before = now
	}
	return nil
}

func columns(w tally.Window, length time.Duration) string {
	text := fmt.Sprintf("%8.0f %7.0f %7.0f %7.0f %7d", float64(len(w.Times))/length.Seconds(), w.Millis(0.5), w.Millis(0.99), w.Millis(1), w.Failures)
	if w.LastFailure != nil {
		text += "  " + w.LastFailure.Error()
	}
	return text
}

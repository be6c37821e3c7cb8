package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"
)

// A window is what a group has met between two lines.
type window struct {
	times    []time.Duration
	failures int
	last     error
}

// A tally is the window that is open.
type tally struct {
	mutex sync.Mutex
	open  window
}

func (t *tally) took(begun time.Time) {
	took := time.Since(begun)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.times = append(t.open.times, took)
}

func (t *tally) failed(err error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.failures++
	t.open.last = err
}

func (t *tally) take() (closed window) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	closed, t.open = t.open, window{}
	return closed
}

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
			fmt.Fprintf(out, "%6.1f  %d %-5s %s\n", now.Sub(begun).Seconds(), i+1, g.kind, g.seen.take().columns(now.Sub(before)))
		}
		before = now
	}
	return nil
}

func (w window) columns(length time.Duration) string {
	slices.Sort(w.times)
	millis := func(quantile float64) float64 {
		if len(w.times) == 0 {
			return math.NaN()
		}
		return w.times[int(quantile*float64(len(w.times)-1))].Seconds() * 1000
	}
	text := fmt.Sprintf("%8.0f %7.0f %7.0f %7.0f %7d", float64(len(w.times))/length.Seconds(), millis(0.5), millis(0.99), millis(1), w.failures)
	if w.last != nil {
		text += "  " + w.last.Error()
	}
	return text
}

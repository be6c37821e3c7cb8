package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/orlop/orlop/tests/etcd/cmd/internal/tally"
)

// The tallies of a run.
type tallies struct {
	// Until the answer, or the failure.
	writes tally.Tally
	// From the begin of a put until a watch tells of it.
	events tally.Tally
	// Whole ones that were found right.
	lists tally.Tally
	// Of any request.
	failures tally.Tally
}

func (t *tallies) take() (writes, events, lists, failures tally.Window) {
	return t.writes.Take(), t.events.Take(), t.lists.Take(), t.failures.Take()
}

// report prints lines until the time is over.
func report(ctx context.Context, o options, seen *tallies, out io.Writer) error {
	seen.take()
	fmt.Fprintln(out, "minute writes/s  p50 ms  p99 ms  max ms  event p99  lists  longest ms  failed"+strings.Repeat("  CPU %    MiB", len(o.metrics)))
	before := make([]usage, len(o.metrics))
	for i, url := range o.metrics {
		before[i] = usageAt(url)
	}
	begun, seconds := time.Now(), o.reportEvery.Seconds()
	return every(ctx, o.reportEvery, func() error {
		writes, events, lists, failures := seen.take()
		line := fmt.Sprintf("%6.1f %8.0f %7.1f %7.0f %7.0f %10.0f %6d %11.0f %7d", time.Since(begun).Minutes(),
			float64(len(writes.Times))/seconds, writes.Millis(0.5), writes.Millis(0.99), writes.Millis(1),
			events.Millis(0.99), len(lists.Times), lists.Millis(1), failures.Failures)
		for i, url := range o.metrics {
			now := usageAt(url)
			line += fmt.Sprintf(" %6.0f %6.0f", 100*now.cpuSince(before[i])/seconds, now.residentBytes/(1<<20))
			before[i] = now
		}
		if failures.LastFailure != nil {
			line += "  " + failures.LastFailure.Error()
		}
		fmt.Fprintln(out, line)
		if time.Since(begun) >= o.length {
			return errDone
		}
		return nil
	})
}

// The usage of a process; not a number where it does not tell.
type usage struct{ cpuSeconds, residentBytes float64 }

func (u usage) cpuSince(before usage) float64 {
	if u.cpuSeconds < before.cpuSeconds {
		// It was started again.
		return u.cpuSeconds
	}
	return u.cpuSeconds - before.cpuSeconds
}

func usageAt(url string) usage {
	u := usage{math.NaN(), math.NaN()}
	answer, err := (&http.Client{Timeout: 5 * time.Second}).Get(url)
	if err != nil {
		return u
	}
	defer answer.Body.Close()
	wanted := map[string]*float64{"process_cpu_seconds_total": &u.cpuSeconds, "process_resident_memory_bytes": &u.residentBytes}
	for lines := bufio.NewScanner(answer.Body); lines.Scan(); {
		name, text, _ := strings.Cut(lines.Text(), " ")
		if value, err := strconv.ParseFloat(text, 64); err == nil && wanted[name] != nil {
			*wanted[name] = value
		}
	}
	return u
}

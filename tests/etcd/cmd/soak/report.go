package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// What is timed.
type kind int

const (
	// Until the answer, or the failure.
	writes kind = iota
	// From the begin of a put until a watch tells of it.
	events
	// Whole ones that were found right.
	lists
	kinds
)

// A window is what has happened between two lines.
type window struct {
	times    [kinds][]time.Duration
	failures int
	last     error
}

// millis is a quantile of the times; not a number where there are none.
func (w window) millis(of kind, quantile float64) float64 {
	times := slices.Sorted(slices.Values(w.times[of]))
	if len(times) == 0 {
		return math.NaN()
	}
	return times[int(quantile*float64(len(times)-1))].Seconds() * 1000
}

// A tally is the window that is open.
type tally struct {
	mutex sync.Mutex
	open  window
}

func (t *tally) took(what kind, begun time.Time) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.times[what] = append(t.open.times[what], time.Since(begun))
}

// failed counts err, if it is one.
func (t *tally) failed(err error) bool {
	if err == nil {
		return false
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.failures++
	t.open.last = err
	return true
}

func (t *tally) lastFailure() error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.open.last
}

func (t *tally) take() (closed window) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	closed, t.open = t.open, window{}
	return closed
}

// report prints lines until the time is over.
func report(ctx context.Context, o options, seen *tally, out io.Writer) error {
	seen.take()
	fmt.Fprintln(out, "minute writes/s  p50 ms  p99 ms  max ms  event p99  lists  longest ms  failed"+strings.Repeat("  CPU %    MiB", len(o.metrics)))
	before := make([]usage, len(o.metrics))
	for i, url := range o.metrics {
		before[i] = usageAt(url)
	}
	begun, seconds := time.Now(), o.reportEvery.Seconds()
	return every(ctx, o.reportEvery, func() error {
		w := seen.take()
		line := fmt.Sprintf("%6.1f %8.0f %7.1f %7.0f %7.0f %10.0f %6d %11.0f %7d", time.Since(begun).Minutes(),
			float64(len(w.times[writes]))/seconds, w.millis(writes, 0.5), w.millis(writes, 0.99), w.millis(writes, 1),
			w.millis(events, 0.99), len(w.times[lists]), w.millis(lists, 1), w.failures)
		for i, url := range o.metrics {
			now := usageAt(url)
			line += fmt.Sprintf(" %6.0f %6.0f", 100*now.cpuSince(before[i])/seconds, now.residentBytes/(1<<20))
			before[i] = now
		}
		if w.last != nil {
			line += "  " + w.last.Error()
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

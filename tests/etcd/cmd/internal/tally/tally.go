// Package tally gathers what the clients of a load meet, from one line of its report to the next.
package tally

import (
	"math"
	"slices"
	"sync"
	"time"
)

// A Tally is the window that is open. Its zero value is empty, and any number of goroutines may use it.
type Tally struct {
	mutex sync.Mutex
	open  Window
}

// A Window is what was met between two lines.
type Window struct {
	// In ascending order.
	Times       []time.Duration
	Failures    int
	LastFailure error
}

// Took counts what has ended now.
func (t *Tally) Took(begun time.Time) {
	took := time.Since(begun)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.Times = append(t.open.Times, took)
}

// Failed counts err, if it is one.
func (t *Tally) Failed(err error) bool {
	if err == nil {
		return false
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.open.Failures++
	t.open.LastFailure = err
	return true
}

// LastFailure is that of the open window.
func (t *Tally) LastFailure() error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.open.LastFailure
}

// Take closes the window, and opens the next.
func (t *Tally) Take() (closed Window) {
	t.mutex.Lock()
	closed, t.open = t.open, Window{}
	t.mutex.Unlock()
	slices.Sort(closed.Times)
	return closed
}

// Millis is a quantile of the times; not a number where there are none.
func (w Window) Millis(quantile float64) float64 {
	if len(w.Times) == 0 {
		return math.NaN()
	}
	return w.Times[int(quantile*float64(len(w.Times)-1))].Seconds() * 1000
}

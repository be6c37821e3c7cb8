package server

import (
	"errors"
	"sync"
	"time"
)

// logicalMax is how many timestamps PD gives out within a millisecond.
const logicalMax = 1 << 18

// clock gives out PD's timestamps: each above all before it.
type clock struct {
	mu                sync.Mutex
	physical, logical int64
	// ahead of the wall clock, in milliseconds, so that a test need not wait for what depends on time.
	ahead int64
}

// take gives out n timestamps that follow one another, and returns the last.
func (c *clock) take(n int64) (physical, logical int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now().UnixMilli() + c.ahead
	switch {
	case now > c.physical:
		c.physical, c.logical = now, 0
	case c.logical+n >= logicalMax:
		c.physical, c.logical = c.physical+1, 0
	}
	c.logical += n
	return c.physical, c.logical
}

// advance moves the clock on.
func (c *clock) advance(milliseconds int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead += milliseconds
}

// reset has it give no timestamp below this one. As PD's, it stands still then until its machine has caught up.
func (c *clock) reset(timestamp uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if timestamp <= timestampAt(c.physical)+uint64(c.logical) {
		return errors.New("the specified ts " + isFurther)
	}
	c.physical, c.logical = int64(timestamp/logicalMax), int64(timestamp%logicalMax)
	return nil
}

// timestampAt is the first one of that millisecond.
func timestampAt(physical int64) uint64 { return uint64(physical) * logicalMax }

// seconds is PD's own time, by which service safe points expire.
func (c *clock) seconds() int64 {
	physical, _ := c.take(1)
	return physical / 1000
}

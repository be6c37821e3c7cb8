package main

import (
	"sync"
	"time"
)

const (
	// operationBytes is the most that counts as one operation, as on the solid-state volumes of AWS's EBS.
	operationBytes = 256 << 10
	// burst is the time whose allowance can be saved up. Providers do not say theirs.
	burst = 50 * time.Millisecond
)

// limits says when a volume answers. Reads and writes share them, in the order in which they come.
type limits struct {
	iops, bytesPerSecond int64
	latency              time.Duration

	mutex sync.Mutex
	// Up to when each allowance is spent.
	operationsUntil, bytesUntil time.Time
}

// admit returns when a read or write of so many bytes is done.
func (l *limits) admit(now time.Time, bytes int64) time.Time {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	spend := func(until time.Time, amount, perSecond int64) time.Time {
		return later(until, now.Add(-burst)).Add(time.Duration(amount) * time.Second / time.Duration(perSecond))
	}
	l.operationsUntil = spend(l.operationsUntil, (bytes+operationBytes-1)/operationBytes, l.iops)
	l.bytesUntil = spend(l.bytesUntil, bytes, l.bytesPerSecond)
	return later(now, later(l.operationsUntil, l.bytesUntil)).Add(l.latency)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

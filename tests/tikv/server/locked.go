package server

import (
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/tikv/client-go/v2/testutils"
)

// lockedKeys stands in for TiKV's column family of locks. The store has them among its records: to find those of a region
// it reads all of these and keeps every other request waiting, for seconds where the region has some 100,000 objects.
type lockedKeys struct {
	// mu is held from before the store changes locks until holders says so.
	mu sync.Mutex
	// holders has the start timestamp of the transaction for each key that is locked. A lock that went because its status
	// was checked stays here until the key is locked or resolved again.
	holders map[string]uint64
}

// load finds the locks that a directory has kept.
func (l *lockedKeys) load(store testutils.MVCCStore) error {
	locks, err := store.ScanLock(nil, nil, math.MaxUint64)
	if err != nil {
		return fmt.Errorf("reading the locks: %w", err)
	}
	l.holders = make(map[string]uint64, len(locks))
	for _, lock := range locks {
		l.holders[string(lock.Key)] = lock.LockVersion
	}
	return nil
}

// release forgets those of the keys that the transaction has locked.
func (l *lockedKeys) release(keys [][]byte, startTS uint64) {
	for _, key := range keys {
		if l.holders[string(key)] == startTS {
			delete(l.holders, string(key))
		}
	}
}

// between are the keys from start up to before end, in order, whose holder is wanted. An empty end is none.
func (l *lockedKeys) between(start, end []byte, wanted func(startTS uint64) bool) [][]byte {
	var keys [][]byte
	for key, startTS := range l.holders {
		if wanted(startTS) && key >= string(start) && (len(end) == 0 || key < string(end)) {
			keys = append(keys, []byte(key))
		}
	}
	slices.SortFunc(keys, slices.Compare)
	return keys
}

// next is the key right behind this one.
func next(key []byte) []byte { return append(slices.Clip(key), 0) }

package robustness

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/orlop/orlop/tests/harness"
)

// clock is that of one server. Only the program with planted bugs goes by it (crates/node/src/clock_faults.rs).
type clock struct {
	t     testing.TB
	file  *os.File
	ahead time.Duration
}

func newClock(t testing.TB) *clock {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "clock"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return &clock{t: t, file: file}
}

// option gives it to a server.
func (c *clock) option() harness.Option {
	return harness.Env("CLOCK_OFFSET_FILE=" + c.file.Name())
}

// jump puts it ahead.
func (c *clock) jump(by time.Duration) {
	c.t.Helper()
	c.ahead += by
	if _, err := c.file.WriteAt(binary.LittleEndian.AppendUint64(nil, uint64(c.ahead.Milliseconds())), 0); err != nil {
		c.t.Fatal(err)
	}
}

// standStill has it show the same for so long, from when it was last read.
func (c *clock) standStill(length time.Duration) {
	c.t.Helper()
	c.jump(-length)
}

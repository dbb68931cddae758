package faults

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// clock lets a test shift a child process's wall clock, by writing an offset to a file that the
// child polls. As when an operator sets a machine's clock, Go timers and timeouts are unaffected.
type clock struct {
	t    testing.TB
	file string
}

// clocked returns a new clock, and an option for launch that makes a process use that clock.
func (a *arena) clocked() (*clock, func(*site)) {
	a.t.Helper()
	c := &clock{a.t, filepath.Join(a.t.TempDir(), "clock")}
	c.jump(0)
	return c, func(s *site) { s.Clock = c.file }
}

// jump sets the clock's offset to d.
func (c *clock) jump(d time.Duration) {
	c.t.Helper()
	next := c.file + ".next"
	if err := os.WriteFile(next, []byte(d.String()), 0o600); err != nil {
		c.t.Fatal(err)
	}
	if err := os.Rename(next, c.file); err != nil {
		c.t.Fatal(err)
	}
}

// clockFrom returns a replacement for time.Now that adds the offset stored in the named file. The
// file is polled until the process exits. If the name is empty, clockFrom returns nil, which
// selects the real clock.
func clockFrom(file string) func() time.Time {
	if file == "" {
		return nil
	}
	var wrong atomic.Int64
	look := func() {
		text, err := os.ReadFile(file)
		if err != nil {
			return
		}
		if d, err := time.ParseDuration(string(text)); err == nil {
			wrong.Store(int64(d))
		}
	}
	look()
	go func() {
		for range time.Tick(10 * time.Millisecond) {
			look()
		}
	}()
	return func() time.Time { return time.Now().Add(time.Duration(wrong.Load())) }
}

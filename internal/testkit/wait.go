package testkit

import (
	"errors"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that must happen. It is generous, so that a busy machine fails no
// test. A test that passes never waits for it.
const Timeout = 3 * time.Minute

// Eventually calls check until it returns nil. After Timeout, it fails the test with the last error. Like t.Fatal, it
// must be called on the test's goroutine.
func Eventually(t testing.TB, what string, check func() error) {
	t.Helper()
	start := time.Now()
	for {
		began := time.Now()
		err := check()
		if err == nil {
			return
		}
		waited := time.Since(start)
		if waited >= Timeout {
			t.Fatalf("timed out after %v: %s: %v", Timeout, what, err)
		}
		// A short wait ends promptly. A long wait or an expensive check, such as a command, must not occupy a core.
		pause := time.Millisecond + min(waited/10, 20*time.Millisecond) + 2*time.Since(began)
		time.Sleep(min(pause, time.Second))
	}
}

// Until is Eventually for a condition that has no error to report.
func Until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	Eventually(t, what, func() error {
		if !holds() {
			return errors.New("the condition does not hold")
		}
		return nil
	})
}

package testkit

import (
	"errors"
	"regexp"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that must happen. It is generous, so that a busy machine fails no
// test. A test that passes never waits for it.
const Timeout = 3 * time.Minute

// Eventually calls check until it returns nil. After Timeout, it fails the test with the last error. Like t.Fatal, it
// must be called on the test's goroutine.
//
// check should only observe. To repeat an action, use RetryOn.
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

// RetryOn repeats an action while its error matches a regular expression, which names what the test is waiting out. Any
// other error fails the test at once: a retry after every error would hide a bug that strikes only now and then.
func RetryOn(t testing.TB, expected string, try func() error) {
	t.Helper()
	pattern := regexp.MustCompile(expected)
	Eventually(t, "an attempt succeeds", func() error {
		t.Helper()
		err := try()
		if err != nil && !pattern.MatchString(err.Error()) {
			t.Fatalf("%v; want success, or an error that matches %q", err, expected)
		}
		return err
	})
}

// Outage matches the errors of a request or a command whose server is down or does not answer in time. It is for RetryOn,
// after a fault that the test has injected.
const Outage = `(?i)unavailable|deadline.?exceeded|timed out|unreachable|exit status 4\b`

package testkit_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// recorder keeps the message of a failure instead of failing the test.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.failure = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestUntilReturnsSoonAfterConditionHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		testkit.Until(t, "a minute has passed", func() bool { return time.Since(start) >= time.Minute })
		if waited := time.Since(start); waited < time.Minute || waited > time.Minute+time.Second {
			t.Errorf("waited %v", waited)
		}
	})
}

func TestEventuallyFailsWithLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, start, done := &recorder{TB: t}, time.Now(), make(chan struct{})
		go func() {
			defer close(done)
			testkit.Eventually(r, "the door opens", func() error { return errors.New("locked") })
		}()
		<-done
		if !strings.HasSuffix(r.failure, "the door opens: locked") || time.Since(start) < testkit.Timeout {
			t.Errorf("after %v: %q", time.Since(start), r.failure)
		}
	})
}

func TestRetryOnFailsAtFirstUnexpectedError(t *testing.T) {
	answers := []error{errors.New("locked"), errors.New("on fire"), nil}
	r, done := &recorder{TB: t}, make(chan struct{})
	go func() {
		defer close(done)
		testkit.RetryOn(r, "locked", func() error {
			err := answers[0]
			answers = answers[1:]
			return err
		})
	}()
	<-done
	if !strings.HasPrefix(r.failure, "on fire") {
		t.Errorf("the failure is %q", r.failure)
	}
}

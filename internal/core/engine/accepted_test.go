package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const week = 7 * 24 * time.Hour

// checkAccepted returns an error for each accepted transaction that failed because of an outage.
func (ch *simChecker) checkAccepted() (errs []error) {
	for _, x := range ch.sim.edge.order {
		failure := x.response.GetError()
		switch code := failure.GetCode(); {
		case !x.accepted && len(x.parts) == 0:
		case x.response.GetOriginalTxnId() != nil && errdetail.Final(failure.GetDetails()):
			// This failure is allowed: the transaction is a retry of a saga that kept or undid some steps,
			// so it must get that saga's response.
		case code == errcode.Unavailable && strings.Contains(failure.GetMessage(), "Pay did not succeed"): // the external service was down
		case code == errcode.Unavailable, code == errcode.DeadlineExceeded, code == errcode.ResourceExhausted:
			errs = append(errs, fmt.Errorf("%v was accepted, and failed: %v", x.id, failure))
		}
	}
	return errs
}

// outage advances the clock by several hours, with takeovers, and fails if s ends during that time.
func (x *table) outage(s *simTxn, configure func(*Config)) {
	x.t.Helper()
	for range 5 {
		for _, c := range simConcerns {
			configure(&x.engines[c].engine.env.cfg)
		}
		x.rest()
		x.rest() // load the instances that the timers requested
		if s.responses > 0 {
			x.t.Fatalf("the transaction ended during the outage: %v", s.response)
		}
		x.now = x.now.Add(time.Hour)
		for _, c := range simConcerns {
			x.takeOver(c)
		}
	}
}

// reportsFailingLoads reports whether the engine of a Concern has the condition health.LoadsFailing.
func (x *table) reportsFailingLoads(concern string) bool {
	return slices.ContainsFunc(x.engines[concern].engine.Conditions(), func(c Condition) bool { return c.Kind == health.LoadsFailing })
}

func TestAcceptedWorkOutlastsOutage(t *testing.T) {
	for name, c := range map[string]struct {
		unreadable string
		saga       bool
		key        string
		configure  func(*Config)
	}{
		"database, first visit":        {unreadable: "alpha"},
		"database, second visit":       {unreadable: "beta"},
		"database, with a key":         {unreadable: "alpha", key: "once"},
		"database, saga":               {unreadable: "alpha", saga: true},
		"database, saga with effects":  {unreadable: "beta", saga: true},
		"database, timers are full":    {unreadable: "beta", configure: func(c *Config) { c.timerBytes = -1 }},
		"too many unflushed changes":   {configure: func(c *Config) { c.UnflushedBytes = -1 }},
		"too many idempotency records": {key: "once", configure: func(c *Config) { c.IdempotencyBytes = -1 }},
		"too many records, then changes": {key: "once", saga: true, configure: func(c *Config) {
			c.IdempotencyBytes, c.UnflushedBytes = -1, -1
		}},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.database.unreadable = c.unreadable
			s := x.submitAs(request{accepted: true, timeout: time.Second, saga: c.saga, key: c.key}, "alpha/k0 Append", "beta/k0 Append <0")
			if c.configure == nil {
				c.configure = func(*Config) {}
			}
			x.outage(s, c.configure)
			x.database.unreadable = ""
			x.restAll()
			wantCode(t, s, 0)
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			if len(x.undos) > 0 {
				t.Error("the saga was undone")
			}
		})
	}
}

// A load can fail in a way that no retry cures until an operator acts. Accepted work waits for that, and is reported.
func TestAcceptedWorkWaitsForUnreadableRow(t *testing.T) {
	for _, kind := range []string{"asynchronous", "saga", "scheduled"} {
		t.Run(kind, func(t *testing.T) {
			x := newTable(t)
			x.database.unreadable, x.database.cause = "beta", txn.Errorf(errcode.Internal, "the row cannot be read")
			reported := func() bool {
				return slices.ContainsFunc(x.engines["beta"].engine.Conditions(), func(c Condition) bool {
					return c.Kind == health.LoadsFailing && strings.Contains(c.Cause, "the row cannot be read")
				})
			}
			awaited := x.send(time.Hour, "beta/k0 Append")
			x.rest()
			wantCode(t, awaited, errcode.Internal)
			if reported() {
				t.Error("a request whose caller has the error is reported as waiting")
			}
			var s *simTxn
			if kind == "scheduled" {
				s = x.scheduleAppend(time.Minute)
			} else {
				s = x.submitAs(request{accepted: true, saga: kind == "saga"}, "alpha/k0 Append", "beta/k0 Append <0")
			}
			x.outage(s, func(*Config) {})
			x.rest()
			x.rest()
			if !reported() {
				t.Error("the wait is not reported")
			}
			x.database.unreadable = ""
			x.restAll()
			x.wantPaths(s, 1, "beta/k0")
			x.wantDispositions("alpha")
			x.wantDispositions("beta")
			if reported() {
				t.Error("the wait is still reported after the work has run")
			}
		})
	}
}

func TestAcceptedWorkLeavesDeadLetterIfPlatformFailsIt(t *testing.T) {
	// The request is within the limit, but not together with the results of its calls.
	shrink := func(c *Config) { c.limits.record = 600 }
	many := strings.Repeat("Append ", 20)
	for name, c := range map[string]struct {
		request   request
		commands  string
		configure func(*Config)
		letters   int
	}{
		"too large":              {request{accepted: true}, many, shrink, 1},
		"too large, with caller": {request{}, many, shrink, 0},
		"too large, saga":        {request{accepted: true, saga: true}, many, shrink, 1},
		"panic":                  {request{accepted: true}, "Panic", func(*Config) {}, 1},
		"panic, saga":            {request{accepted: true, saga: true}, "Panic", func(*Config) {}, 1},
		"refused":                {request{accepted: true}, "Refuse", func(*Config) {}, 0},
		"refused, saga":          {request{accepted: true, saga: true}, "Refuse", func(*Config) {}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			c.configure(&x.engines["alpha"].engine.env.cfg)
			var lines []string
			for _, command := range strings.Fields(c.commands) {
				lines = append(lines, "alpha/k0 "+command)
			}
			s := x.submitAs(c.request, append(lines, "beta/k0 Append")...)
			x.rest()
			letters := x.deadLetters("alpha")
			if s.response.GetError() == nil || len(letters) != c.letters {
				t.Fatalf("got the response %v and the dead letters %v, want an error and %d", s.response, letters, c.letters)
			}
		})
	}
}

func TestAcceptedWorkThatExceedsLimitLeavesDeadLetter(t *testing.T) {
	for name, repeat := range map[string]func(txn.Tx) error{
		"calls": func(tx txn.Tx) error { callLine(tx, "alpha/k0 read"); return nil },
		"keys":  func(tx txn.Tx) error { tx.NewKey(); return nil },
		// Like a scan of too many keys, this fails only the call.
		"instance": func(tx txn.Tx) error {
			step := parseLine(tx.ID(), "alpha/big Append")
			step.Command = txn.CommandCreate
			step.Payload = &list{Value: []byte("big"), Paths: []string{strings.Repeat("x", txnlimit.InstanceBytes(defaultRecordBytes))}}
			_, err := txn.Call(tx, step).Get()
			return err
		},
	} {
		for _, saga := range []bool{false, true} {
			x := newTable(t)
			s := x.submitFunc(request{accepted: true, saga: saga}, func(tx txn.Tx) (proto.Message, error) {
				if _, err := callLine(tx, "alpha/k0 read").Get(); err != nil {
					return nil, err
				}
				for {
					if err := repeat(tx); err != nil {
						return nil, err
					}
				}
			})
			x.rest()
			wantCode(t, s, errcode.InvalidArgument)
			if letters := slices.Concat(x.deadLetters("alpha"), x.deadLetters("beta")); len(letters) != 1 {
				t.Errorf("%s, saga %v: got %d dead letters, want 1: %v", name, saga, len(letters), s.response.GetError())
			}
		}
	}
}

func TestAcceptedWorkOutlastsStoppedProcessors(t *testing.T) {
	for _, saga := range []bool{false, true} {
		for visits := range 2 { // number of visits before the processors stop
			x := newTable(t)
			s := x.submitAs(request{accepted: true, timeout: time.Second, saga: saga}, "alpha/k0 Append", "beta/k0 Append <0")
			plain := x.submitAs(request{timeout: time.Second, saga: saga}, "alpha/k1 Append", "beta/k1 Append <0")
			for range visits {
				x.work("alpha")
			}
			x.now = x.now.Add(3 * week)
			x.restAll()
			wantCode(t, s, 0)
			if saga && visits > 0 { // its first effect has made it accepted work
				wantCode(t, plain, 0)
			} else {
				wantCode(t, plain, errcode.DeadlineExceeded)
			}
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantFree()
		}
	}
}

// Accepted work that always takes longer than its timeout gets more time, up to txn.MaxTimeout. Work
// that needs even more is reported.
func TestSlowAcceptedWorkGetsMoreTime(t *testing.T) {
	for _, latency := range []time.Duration{10 * time.Minute, txn.MaxTimeout + time.Minute} {
		x := newTable(t)
		s := x.submitAs(request{accepted: true, timeout: time.Second}, "alpha/k0 Append", "beta/k0 Append <0")
		alpha, reported := x.engines["alpha"].engine, false
		for range 20 {
			x.work("alpha")
			alpha.Conditions() // starts to measure the age of the lock
			x.now = x.now.Add(latency)
			x.work("alpha")
			reported = slices.ContainsFunc(alpha.Conditions(), func(c Condition) bool { return c.Kind == health.LockOverdue })
			x.work("beta")
			x.now = x.now.Add(driver.MaxRetryPauseMs * time.Millisecond)
		}
		if latency < txn.MaxTimeout {
			wantCode(t, s, 0)
			x.wantPaths(s, 1, "alpha/k0", "beta/k0")
			x.wantFree()
		} else if s.responses > 0 || !reported {
			t.Errorf("%d responses, overdue lock reported: %v; want 0 and true", s.responses, reported)
		}
	}
}

func TestAcceptedWorkReachesCoordinatorLate(t *testing.T) {
	for name, c := range map[string]struct {
		late   time.Duration
		uuidV7 bool
		want   errcode.Code
	}{
		"hours":         {late: 6 * time.Hour},
		"weeks, UUIDv7": {late: 3 * week, uuidV7: true},
		"weeks":         {late: 3 * week, want: errcode.FailedPrecondition},
	} {
		t.Run(name, func(t *testing.T) {
			x, key := newTable(t), "once"
			if c.uuidV7 {
				key = "0000000f-4240-7000-8000-000000000000" // its timestamp is x.now
			}
			s := x.submitAs(request{accepted: true, timeout: time.Second, key: key}, "alpha/k0 Append")
			x.now = x.now.Add(c.late)
			x.restAll()
			wantCode(t, s, c.want)
			letters := x.brokers.read(logrecord.TopicPartition{Topic: "error.alpha"}, 0)
			if (len(letters) == 1) != (c.want != 0) {
				t.Errorf("%d dead letters", len(letters))
			}
		})
	}
}

func TestAcceptedRetryOutlivesFailedOriginal(t *testing.T) {
	x := newTable(t)
	original := x.submitAs(request{timeout: time.Second, key: "once"}, "alpha/k0 Append", "beta/k0 Append <0")
	retry := x.submitAs(request{accepted: true, key: "once"}, "alpha/k0 Append", "beta/k0 Append <0")
	x.work("alpha")
	x.work("alpha")
	x.now = x.now.Add(time.Minute)
	x.restAll()
	wantCode(t, original, errcode.DeadlineExceeded)
	wantCode(t, retry, 0)
	x.wantPaths(retry, 1, "alpha/k0", "beta/k0")
}

func TestAcceptedWorkIsCancelled(t *testing.T) {
	t.Run("saga that waits for the database", func(t *testing.T) {
		x := newTable(t)
		x.database.unreadable = "beta"
		s := x.submitAs(request{accepted: true, saga: true}, "alpha/k0 Append", "beta/k0 Append <0")
		x.outage(s, func(*Config) {})
		x.cancel(s)
		x.restAll()
		wantCode(t, s, errcode.Cancelled)
		x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	})
	t.Run("cancel that is read after its expiry", func(t *testing.T) {
		x := newTable(t)
		s := x.submitAs(request{accepted: true}, "alpha/k0 Append", "beta/k0 Append <0")
		x.cancel(s)
		x.now = x.now.Add(week)
		x.work("beta")
		x.restAll()
		wantCode(t, s, errcode.Cancelled)
	})
}

func TestAcceptedCallOutlastsOutage(t *testing.T) {
	x := newTable(t)
	x.provider.respond = func(concern.Call) error { return txn.Errorf(errcode.Unavailable, "not now") }
	s := x.submitAs(request{accepted: true, saga: true}, "alpha/k0 Append", "beta/k0 Pay")
	x.rest()
	if len(x.provider.calls) == 0 {
		t.Fatal("the provider was not called")
	}
	x.now = x.now.Add(week)
	x.takeOver("beta")
	x.provider.respond, x.database.unreadable = nil, "beta"
	x.outage(s, func(*Config) {})
	x.database.unreadable = ""
	x.restAll()
	wantCode(t, s, 0)
	x.wantPaid(s, true)
}

func TestRetriesLeaveRoomForTimers(t *testing.T) {
	x := newTable(t)
	x.database.unreadable, x.engines["alpha"].engine.env.cfg.timerBytes = "alpha", 1
	x.submitAs(request{accepted: true}, "alpha/k0 Append")
	x.rest()
	later := x.submitAs(request{notBefore: x.now.Add(time.Hour)}, "alpha/k0 Append")
	x.rest()
	x.database.unreadable = ""
	x.restAll()
	wantCode(t, later, 0)
}

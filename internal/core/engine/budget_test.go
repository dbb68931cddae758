package engine

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fixedThrottle gives every end user the same throttle time, and counts the runs that it is charged for.
type fixedThrottle struct {
	wait                time.Duration
	runs, bytes, logged int
	// refusal is the answer to every rerun of a live query.
	refusal *txn.Error
	// begunHolds and endedHolds count the reruns that have taken locks, and those that have released them.
	begunHolds, endedHolds int
	// now advances by a millisecond whenever it is read.
	now time.Time
}

func (d *fixedThrottle) BeginHold(*rkcyv1.Transaction) func() {
	d.begunHolds++
	return func() { d.endedHolds++ }
}

func (d *fixedThrottle) Now() time.Time {
	d.now = d.now.Add(time.Millisecond)
	return d.now
}

func (d *fixedThrottle) BeginRun(*rkcyv1.Transaction) (time.Time, time.Duration) {
	return time.Time{}, d.wait
}

func (d *fixedThrottle) AdmitRerun(*rkcyv1.Transaction) *txn.Error { return d.refusal }

func (d *fixedThrottle) EndRun(_ *rkcyv1.Transaction, _ time.Time, bytes, logged int) {
	d.runs++
	d.logged += logged
	d.bytes += bytes
}

func TestCallerOverBudgetIsRefusedButAcceptedWorkRuns(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{}
	x.cache("alpha/k0", "beta/k0")
	for _, e := range x.engines {
		e.engine.env.cfg.Budgets = throttle
	}
	user := txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}
	saga := x.submitSaga(request{caller: user}, func(s txn.Saga, call func(string) txn.Future[*list]) error {
		if err := s.Sleep(time.Minute); err != nil {
			return err
		}
		_, err := call("beta/k1 Append").Get()
		return err
	})
	schedule := txn.ScheduleCall("alpha", "k0", "call", x.function(lines("beta/k0 Append")).At(x.now.Add(time.Second)))
	x.submitFunc(request{caller: user}, func(tx txn.Tx) (proto.Message, error) {
		_, err := txn.Call(tx, schedule).Get()
		return &list{}, err
	})
	x.rest()
	locking := x.submitAs(request{caller: user}, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")

	*throttle = fixedThrottle{wait: time.Second}
	keyed := x.submitAs(request{caller: user, key: "k"}, "alpha/k1 Append")
	accepted := x.submitAs(request{caller: user, accepted: true}, "alpha/k1 Append")
	staff := x.submitAs(request{}, "alpha/k0 Append")
	x.rest()
	wantCode(t, locking, errcode.ResourceExhausted)
	wantCode(t, keyed, errcode.ResourceExhausted)
	wantCode(t, staff, 0)
	if throttle.runs != 1 {
		t.Errorf("%d runs were charged, want only the postponement", throttle.runs)
	}

	x.advance(time.Second)
	if throttle.runs == 1 || x.part("alpha").timers.Holder("k0", "call") != nil {
		t.Errorf("the scheduled call is late, or free: %d runs", throttle.runs)
	}
	x.advance(time.Minute)
	wantCode(t, saga, 0)
	x.wantWaiting(accepted)

	throttle.wait = 0
	retry := x.submitAs(request{caller: user, key: "k"}, "alpha/k1 Append")
	x.advance(time.Minute)
	wantCode(t, accepted, 0)
	wantCode(t, retry, 0)
	x.wantFree()
}

func TestRetryIsChargedAndRefusedLikeARun(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{}
	x.cache("alpha/k0")
	for _, e := range x.engines {
		e.engine.env.cfg.Budgets = throttle
	}
	submit := func(accepted bool) *simTxn {
		defer x.rest()
		ann := txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}
		return x.submitAs(request{caller: ann, key: "k", accepted: accepted}, "alpha/k0 Append")
	}
	wantCode(t, submit(false), 0)

	*throttle = fixedThrottle{}
	wantCode(t, submit(false), 0)
	if throttle.runs != 1 || throttle.logged == 0 {
		t.Errorf("the repeated response has cost %d bytes of the log in %d charges", throttle.logged, throttle.runs)
	}

	throttle.wait = time.Second
	wantCode(t, submit(false), errcode.ResourceExhausted)
	accepted := submit(true)
	x.advance(time.Minute)
	x.wantWaiting(accepted)
	throttle.wait = 0
	x.advance(time.Minute)
	wantCode(t, accepted, 0)
	x.wantFree()
}

func TestUnrecordedReadIsNotChargedForTheLog(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{}
	x.cache("alpha/k0")
	x.engines["alpha"].engine.env.cfg.Budgets = throttle
	for _, unrecorded := range []bool{true, false} {
		*throttle = fixedThrottle{}
		ann := txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}
		read := txn.Step{Concern: "alpha", Key: "k0", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ}
		x.submitCall(request{caller: ann, asksAgain: unrecorded}, read)
		x.rest()
		if throttle.bytes == 0 || (throttle.logged == 0) != unrecorded {
			t.Errorf("unrecorded %v: %d of %d bytes are charged as logged", unrecorded, throttle.logged, throttle.bytes)
		}
	}
}

func TestRerunOfStaffIsChargedAndYieldsUntilItHasBegun(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{}
	x.cache("alpha/k0", "beta/k0")
	for _, e := range x.engines {
		e.engine.env.cfg.Budgets = throttle
	}
	run := func(why rkcyv1.LiveRun) *simTxn {
		return x.submitAs(request{live: why}, "alpha/k0 read", "beta/k0 read")
	}
	begun := run(rkcyv1.LiveRun_LIVE_RUN_AGAIN)
	x.work("alpha")
	throttle.refusal = txn.Errorf(errcode.ResourceExhausted, "no time for reruns")
	refused, first := run(rkcyv1.LiveRun_LIVE_RUN_AGAIN), run(rkcyv1.LiveRun_LIVE_RUN_FIRST)
	x.rest()
	wantCode(t, begun, 0)
	wantCode(t, refused, errcode.ResourceExhausted)
	wantCode(t, first, 0)
	if throttle.runs != 2 {
		t.Errorf("%d visits were charged, want the two of the rerun that has begun", throttle.runs)
	}
	if reads := begun.response.GetReads(); len(reads.GetInstances()) != 2 || !slices.Equal(reads.GetConcerns(), []string{"alpha", "beta"}) {
		t.Errorf("got the read set %v, want the instances of both workers", reads)
	}
	x.wantFree()
}

func TestRerunIsChargedWhileItHoldsLocks(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{}
	x.cache("alpha/k0", "alpha/k1", "beta/k0")
	for _, e := range x.engines {
		e.engine.env.cfg.Budgets = throttle
	}
	wantHolds := func(begun, ended int) {
		t.Helper()
		if throttle.begunHolds != begun || throttle.endedHolds != ended {
			t.Errorf("%d holds have begun and %d have ended, want %d and %d", throttle.begunHolds, throttle.endedHolds, begun, ended)
		}
	}
	rerun := request{live: rkcyv1.LiveRun_LIVE_RUN_SMALL}
	local := x.submitAs(rerun, "alpha/k0 read", "alpha/k1 read")
	x.submitAs(request{}, "alpha/k0 read", "beta/k0 read")
	x.rest()
	wantHolds(0, 0)

	spanning := x.submitAs(rerun, "alpha/k0 read", "alpha/k1 read", "beta/k0 read")
	x.work("alpha")
	wantHolds(1, 0)
	x.rest()
	wantHolds(1, 1)
	for runs, s := range []*simTxn{local, spanning} {
		if got, want := time.Duration(s.response.GetReads().GetWorkNs()), time.Duration(runs+1)*time.Millisecond; got != want {
			t.Errorf("the response reports %v of work, want %v", got, want)
		}
	}
	x.wantFree()
}

func TestRequestIsWrittenOnceWhileItsCallerIsOverBudget(t *testing.T) {
	x, throttle := newTable(t), &fixedThrottle{wait: time.Second}
	x.cache("alpha/k0")
	x.engines["alpha"].engine.env.cfg.Budgets = throttle
	s := x.submitAs(request{caller: txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}, accepted: true}, "alpha/k0 Append")
	x.rest()
	if throttle.runs != 1 || throttle.bytes == 0 {
		t.Errorf("the postponement has cost %d bytes in %d charges", throttle.bytes, throttle.runs)
	}
	written := x.part("alpha").changes
	for range 10 {
		x.advance(time.Minute)
	}
	x.wantWaiting(s)
	timer := x.part("alpha").timers.Next()
	if more := x.part("alpha").changes - written; more > 0 || timer.Visit.GetAttempt() != 2 || throttle.runs != 1 {
		t.Errorf("%d further records were written, for attempt %d, in %d charges", more, timer.Visit.GetAttempt(), throttle.runs)
	}
	throttle.wait = 0
	x.takeOver("alpha") // the successor knows only the first due time
	x.advance(time.Minute)
	wantCode(t, s, 0)
	x.wantFree()
}

func TestWaitingSagasLimitOnlyTheirUser(t *testing.T) {
	x := newTable(t)
	env := x.engines["alpha"].engine.env
	submit := func(user string, accepted bool) *simTxn {
		defer x.rest()
		r := request{caller: txn.Caller{ID: "jwt:" + user, Name: user, EndUser: true}, accepted: accepted}
		return x.submitSaga(r, func(s txn.Saga, call func(string) txn.Future[*list]) error {
			call("alpha/k0 Append")
			return s.Sleep(time.Minute)
		})
	}
	first := submit("mallory", false)
	env.cfg.timerBytes = (x.part("alpha").timerBytes() - 1) * userTimerShare
	wantSaga(t, submit("mallory", false), errcode.ResourceExhausted, "")
	postponed, other := submit("mallory", true), submit("ann", false)
	x.wantPaths(postponed, 0, "alpha/k0")
	x.restAll()
	for _, s := range []*simTxn{first, postponed, other} {
		wantSaga(t, s, 0, "")
	}
	x.wantFree()
}

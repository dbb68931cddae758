package concerntest

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// LiveQuery is a subscription to a read-only step. As at an edge, the step runs again only if something that it has read
// has changed, so advancing the clock alone does not update it. It runs when a method of the LiveQuery asks for it.
type LiveQuery[R proto.Message] struct {
	t      testing.TB
	runner *Runner
	caller txn.Caller
	step   txn.TypedStep[R]

	// The outcome of the last run, what that has read, and the runner's number of changes before it.
	value R
	err   error
	reads *rkcyv1.ReadSet
	since uint64
	// changed is the next result of Changed.
	changed bool
}

// Watch subscribes to a read-only function or command. It fails the test if the step cannot be a live query.
func Watch[R proto.Message](t testing.TB, r *Runner, step txn.TypedStep[R]) *LiveQuery[R] {
	t.Helper()
	return WatchAs(t, r, txn.Caller{}, step)
}

// WatchAs is like [Watch] for the given caller, such as an end user. The response is not filtered, as it would be by an edge.
func WatchAs[R proto.Message](t testing.TB, r *Runner, caller txn.Caller, step txn.TypedStep[R]) *LiveQuery[R] {
	t.Helper()
	q := &LiveQuery[R]{t: t, runner: r, caller: caller, step: step}
	if !step.ReadOnly() {
		t.Fatalf("%s cannot be a live query, because it may write; if it does not, give it the option read_only", step)
	}
	q.run()
	return q
}

// Value returns the latest response, or the error with which the step has failed.
func (q *LiveQuery[R]) Value() (R, error) {
	q.t.Helper()
	q.update()
	return proto.CloneOf(q.value), q.err
}

// Changed reports whether a subscriber would have got an update since the subscription or the previous call.
func (q *LiveQuery[R]) Changed() bool {
	q.t.Helper()
	q.update()
	defer func() { q.changed = false }()
	return q.changed
}

// Shared reports whether subscribers with the same request and the same roles would share their runs, because the latest one
// has not depended on who its caller is.
func (q *LiveQuery[R]) Shared() bool {
	q.t.Helper()
	q.update()
	return !q.reads.GetCaller()
}

func (q *LiveQuery[R]) update() {
	q.t.Helper()
	q.runner.mu.Lock()
	outdated := slices.ContainsFunc(q.reads.GetInstances(), func(hash uint64) bool { return q.runner.changedAt[hash] > q.since })
	q.runner.mu.Unlock()
	if !outdated {
		return
	}
	value, err := q.value, q.err
	q.run()
	sameError := (err == nil) == (q.err == nil) && (err == nil || txn.CodeOf(err) == txn.CodeOf(q.err) && err.Error() == q.err.Error())
	q.changed = q.changed || !sameError || !proto.Equal(value, q.value)
}

func (q *LiveQuery[R]) run() {
	q.t.Helper()
	r := q.runner
	r.mu.Lock()
	q.since = r.changeCount
	r.mu.Unlock()
	var none R
	result, reads, err := r.client.RunLive(txn.WithCaller(context.Background(), q.caller), q.step.Step, rkcyv1.LiveRun_LIVE_RUN_FIRST)
	q.value, q.reads, q.err = none, reads, err
	if err == nil {
		q.value, q.err = q.step.Result(result)
	} else if reads == nil || txn.AsError(err).Details[txnstate.DetailNotLive] != "" {
		q.t.Fatal(err)
	}
}

// noteChange outdates the live queries that have read an instance; see txnstate.InstanceHash. r.mu must be held.
func (r *Runner) noteChange(hash uint64) {
	r.changeCount++
	r.changedAt[hash] = r.changeCount
}

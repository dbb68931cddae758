package activity

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// filter is a validated ListActivityRequest.
type filter struct {
	states        []string
	concern, key  string
	id            string // key in lower case, for matching as an ID prefix
	before, after time.Time
	error         string
	notAfter      *txn.ID
	size, skip    int
}

func newFilter(in *adminv1.ListActivityRequest, now time.Time) (*filter, error) {
	if err := admin.Check(in); err != nil {
		return nil, err
	}
	size, err := admin.PageSize(in.GetPageSize())
	if err != nil {
		return nil, err
	}
	f := &filter{
		states: in.GetStates(), concern: in.GetConcern(), key: in.GetKey(), id: strings.ToLower(in.GetKey()), error: strings.ToLower(in.GetError()),
		size: size, skip: int(in.GetSkip()),
	}
	if ms := in.GetOlderThanMs(); ms > 0 {
		f.before = now.Add(-time.Duration(ms) * time.Millisecond)
	}
	if ms := in.GetNewerThanMs(); ms > 0 {
		f.after = now.Add(-time.Duration(ms) * time.Millisecond)
	}
	if in.GetNotAfter() != "" {
		id, err := txn.ParseID(in.GetNotAfter())
		if err != nil {
			return nil, err
		}
		f.notAfter = &id
	}
	return f, nil
}

// matches reports whether e satisfies every condition of the filter except f.states.
func (f *filter) matches(e *entry) bool {
	if f.notAfter != nil && bytes.Compare(e.ID[:], f.notAfter[:]) > 0 {
		return false
	}
	if !f.before.IsZero() && !e.submitted.Before(f.before) || !f.after.IsZero() && e.submitted.Before(f.after) {
		return false
	}
	if f.error != "" && (e.failure() == nil || !strings.Contains(strings.ToLower(errorText(e)), f.error)) {
		return false
	}
	if f.concern == "" && f.key == "" {
		return true
	}
	byID := f.key != "" && strings.HasPrefix(e.ID.String(), f.id)
	if byID && f.concern == "" {
		return true
	}
	return slices.ContainsFunc(e.steps, func(s step) bool {
		return (f.concern == "" || s.concern == f.concern) && (f.key == "" || s.key == f.key || byID)
	})
}

func errorText(e *entry) string {
	return strings.TrimPrefix(e.failure().GetCode().String(), "CODE_") + ": " + e.failure().GetMessage()
}

// list returns the page of transactions that f selects, with counts by state.
func (m *memory) list(f *filter) *adminv1.ListActivityResponse {
	out := &adminv1.ListActivityResponse{Counts: map[string]int64{}, SinceMs: m.before.UnixMilli()}
	if m.newestEvicted.After(m.before) {
		out.SinceMs = m.newestEvicted.UnixMilli()
	}
	for _, s := range admin.States() {
		out.Counts[s] = 0
	}
	var newest txn.ID
	for _, e := range m.all() {
		if bytes.Compare(e.ID[:], newest[:]) > 0 {
			newest = e.ID
		}
		if m.lost(e) || !f.matches(e) {
			continue
		}
		state := e.State()
		out.Counts[state]++
		if len(f.states) > 0 && !slices.Contains(f.states, state) {
			continue
		}
		if out.Total >= int64(f.skip) && len(out.GetTransactions()) < f.size {
			out.Transactions = append(out.Transactions, activityOf(e, state))
		}
		out.Total++
	}
	if newest != (txn.ID{}) {
		out.Newest = newest.String()
	}
	return out
}

func activityOf(e *entry, state string) *adminv1.Activity {
	a := &adminv1.Activity{
		TxnId: e.ID.String(), State: state, SubmittedMs: e.submitted.UnixMilli(), Attempts: e.Attempt, Error: e.failure(), Saga: e.saga, Request: e.request, Caller: e.caller,
		Function: e.function, StepCount: int32(e.stepCount), //nolint:gosec // the value is too small to overflow
	}
	if original, err := protocol.IDFromBytes(e.Outcome.Response.GetOriginalTxnId()); err == nil {
		a.OriginalTxnId = original.String()
	}
	for _, s := range e.steps {
		a.Steps = append(a.Steps, &adminv1.ActivityStep{Concern: s.concern, Key: s.key, Command: s.command})
	}
	if !e.Outcome.Time.IsZero() && (state == txnlog.StateCommitted || state == txnlog.StateAborted) {
		a.EndedMs = e.Outcome.Time.UnixMilli()
	}
	return a
}

// throughput returns the event counts per time bucket, ending with the bucket that contains the
// given time.
func (m *memory) throughput(now time.Time) *adminv1.Throughput {
	from := max(number(now)-buckets+1, 0)
	out := &adminv1.Throughput{
		StartMs: from * bucket.Milliseconds(), BucketMs: bucket.Milliseconds(),
		Committed: m.rates.committed.series(from), Aborted: m.rates.refused.series(from),
	}
	for key, r := range m.rates.partitions {
		out.Partitions = append(out.Partitions, &adminv1.PartitionThroughput{
			Concern: key.concern, Partition: key.partition, Processed: r.processed.series(from), Changes: r.changes.series(from),
		})
	}
	slices.SortFunc(out.Partitions, func(a, b *adminv1.PartitionThroughput) int {
		if c := strings.Compare(a.GetConcern(), b.GetConcern()); c != 0 {
			return c
		}
		return int(a.GetPartition()) - int(b.GetPartition())
	})
	return out
}

package jobrun_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const day = 24 * time.Hour

func fell(tx txn.Tx, tree *nested.Tree) error {
	nested.Trees(tx).Delete(tree.GetId())
	return nil
}

// scheduled acts as an edge whose schedule is due, and reports whether the run has ended.
func (b *bank) scheduled(planned time.Time) bool {
	b.t.Helper()
	ended, err := b.job.RunScheduled(b.t.Context(), b, planned)
	b.must(err)
	return ended
}

func (b *bank) drive() {
	b.t.Helper()
	b.must(b.driver().Drive(b.t.Context(), b))
}

func (b *bank) load(_ context.Context, name string, _ []string) (map[string]*rkcyv1.Instance, error) {
	value, err := proto.Marshal(b.Instance(name, b.job.Name))
	return map[string]*rkcyv1.Instance{b.job.Name: {Value: value}}, err
}

func (b *bank) wantProblems(reasons ...string) {
	b.t.Helper()
	var got []string
	for _, p := range b.job.Problems(b.t.Context(), b.load, "bank") {
		got = append(got, p.GetReason())
	}
	if !slices.Equal(got, reasons) {
		b.t.Errorf("the problems are %q, want %q", got, reasons)
	}
}

func TestRelativeTimeIsThatOfTheRun(t *testing.T) {
	for filter, want := range map[string]string{
		"planted < now-90d":                "89 90 future unset",
		"planted <= now-2160h":             "89 future unset",
		"NOT planted >= now-90d":           "89 90 future unset",
		"planted > now":                    "89 90 91 unset",
		"planted < now+1h30m":              "unset",
		`planted < "now-90d"`:              "89 90 future unset",
		"planted < now-0h6m":               "future unset",
		`planted < "2025-12-01T00:00:00Z"`: "future unset",
		"id = now":                         "89 90 91 future unset",
	} {
		b := newBank(t, 0, job.New("fell", fell).Where(filter))
		planned := b.Now().Truncate(time.Minute)
		for id, age := range map[string]time.Duration{"89": 89 * day, "90": 90 * day, "91": 91 * day, "future": -time.Hour} {
			b.Put(&nested.Tree{Id: id, Planted: timestamppb.New(planned.Add(-age))})
		}
		b.Put(&nested.Tree{Id: "unset"})
		b.Advance(5 * day) // the run is late
		b.scheduled(planned)
		b.drive()
		if got := strings.Join(slices.Sorted(maps.Keys(b.Instances(nested.TreeConcern))), " "); got != want {
			t.Errorf("%s leaves %s, want %s", filter, got, want)
		}
	}
}

// The planned time comes from the clock of an edge.
func TestRunPlannedByFastClockDeletesNothingEarly(t *testing.T) {
	b := newBank(t, 0, job.New("fell", fell).Where("planted < now-90d"))
	b.Put(&nested.Tree{Id: "young", Planted: timestamppb.New(b.Now().Add(-89 * day))})
	b.Put(&nested.Tree{Id: "old", Planted: timestamppb.New(b.Now().Add(-91 * day))})
	b.scheduled(b.Now().Add(365 * day))
	b.drive()
	if got := slices.Sorted(maps.Keys(b.Instances(nested.TreeConcern))); !slices.Equal(got, []string{"young"}) {
		t.Errorf("the run leaves %q, want the young tree", got)
	}
}

func TestIndexedRunReadsOnlyMatches(t *testing.T) {
	b := newBank(t, 12, job.New("bonus", credit).Where("balance > 0 AND balance < 5"))
	b.indexed = true
	for _, i := range []int{1, 3, 5, 7, 9} {
		b.Put(&account.Account{Id: key(i), Balance: 2})
	}
	b.start()
	d := b.driver()
	b.must(d.Drive(t.Context(), b.before(2, func() { b.Put(&account.Account{Id: key(9), Balance: 7}) })))
	b.want("030303030700")
	if s := b.state(); s.GetScanned() != 5 || s.GetTotal() != 5 || !s.GetIndexed() || b.pages != 1 {
		t.Errorf("after %d pages, the state is %v", b.pages, s)
	}
	if s := d.Stats(); s.Applied != 4 || s.Skipped != 1 || s.Failed != 0 || jobrun.Remaining(s.State) != 0 {
		t.Errorf("the figures are %+v", s)
	}
}

func TestScheduledRunsNeitherRepeatNorOverlap(t *testing.T) {
	b := newBank(t, 3, job.New("bonus", credit))
	night := func(n int) time.Time { return time.Unix(0, 0).Add(time.Duration(n) * day) }
	control := func(in *jobv1.Control) { b.must(b.control(in)) }
	want := func(n int, ended bool, balances string) {
		t.Helper()
		if got := b.scheduled(night(n)); got != ended {
			t.Errorf("the run of night %d has ended: %v; the state is %v", n, got, b.state())
		}
		b.drive()
		b.want(balances)
	}
	want(1, false, "111")
	want(1, true, "111")

	// An operator's run comes first, however long it is paused, and passes its rate on.
	control(&jobv1.Control{Action: "start", Run: 2, Rate: 7})
	control(&jobv1.Control{Action: "pause"})
	b.wantProblems("paused")
	b.Advance(30 * day)
	want(2, false, "111")
	control(&jobv1.Control{Action: "resume"})
	want(2, false, "222")
	want(2, false, "333")
	want(2, true, "333")
	want(1, true, "333") // an edge that was frozen
	if s := b.state(); s.GetRun() != 3 || s.GetRate() != 7 {
		t.Errorf("the state is %v", s)
	}

	// Waiting for a run does not void its batches, and a cancelled run stays cancelled.
	b.scheduled(night(3))
	b.must(b.driver().Drive(t.Context(), b.before(1, func() { b.scheduled(night(3)) })))
	b.want("444")
	b.scheduled(night(4))
	control(&jobv1.Control{Action: "cancel"})
	want(4, true, "444")
	want(5, false, "555")
	b.wantProblems()
}

func TestFailuresAreAProblemAndDoNotAccumulate(t *testing.T) {
	broken := true
	b := newBank(t, 3, job.New("bonus", func(_ txn.Tx, a *account.Account) error {
		if broken && a.GetId() != key(0) {
			return errors.New("bug")
		}
		return nil
	}))
	start := func() {
		b.Advance(day)
		b.scheduled(b.Now())
	}
	b.wantProblems()
	for range 50 {
		start()
		b.drive()
		b.wantProblems("job_failed")
	}
	if records := len(b.Instances(jobrun.ConcernName)); records != 3 {
		t.Errorf("the job has %d records, want its state and 2 failures", records)
	}
	b.must(b.control(&jobv1.Control{Action: "retry"}))
	b.wantProblems("job_failed")
	b.drive()
	b.must(b.control(&jobv1.Control{Action: "cancel"}))
	b.wantProblems()
	start()
	b.wantProblems()
	b.drive()

	broken = false
	start()
	b.wantProblems("job_failed")
	b.drive()
	b.wantProblems()
}

func TestOvertakenDriverStandsBy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBank(t, 1, job.New("bonus", credit))
		b.start()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		attempts := make(chan struct{}, 100)
		go b.driver().Serve(ctx, b.load, func() (*txnsubmit.Client, error) {
			attempts <- struct{}{}
			return nil, errors.New("no client")
		}, slog.New(slog.DiscardHandler))
		for range 20 {
			b.must(b.control(&jobv1.Control{Action: "resume"})) // advances the state, as another driver would
			time.Sleep(time.Second)
		}
		if len(attempts) != 1 {
			t.Errorf("%d attempts while the job advanced, want 1", len(attempts))
		}
		time.Sleep(10 * time.Second)
		if len(attempts) < 2 {
			t.Error("no attempt after the job has stalled")
		}
	})
}

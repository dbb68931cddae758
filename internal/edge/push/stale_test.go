package push_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// during describes the events of the given time: "." for a heartbeat, "!" for a stale one, and otherwise the version.
func (w *subscription) during(d time.Duration) string {
	w.t.Helper()
	var out strings.Builder
	for end := time.After(d + time.Millisecond); ; {
		select {
		case e := <-w.events:
			switch {
			case e == nil:
				w.t.Fatalf("the subscription has ended: %v", <-w.done)
			case e.GetStale():
				out.WriteString("!")
			case e.GetKind() == edgev1.InstanceEvent_HEARTBEAT:
				out.WriteString(".")
			default:
				fmt.Fprint(&out, e.GetVersion())
			}
		case <-end:
			return out.String()
		}
	}
}

func (w *subscription) wantDuring(d time.Duration, want string) {
	w.t.Helper()
	if got := w.during(d); got != want {
		w.t.Fatalf("got the events %q, want %q", got, want)
	}
}

func (f followed) failRuns(code errcode.Code) {
	f.log.processor.setAfter(func(ctx context.Context, _ *txn.Result, _ *rkcyv1.ReadSet) error {
		if code == errcode.DeadlineExceeded {
			<-ctx.Done()
		}
		return txn.Errorf(code, "the run has failed")
	})
}

func TestQueryThatCannotRunIsStaleUntilItRecovers(t *testing.T) {
	for _, code := range []errcode.Code{errcode.Unavailable, errcode.DeadlineExceeded, errcode.Internal, errcode.Unimplemented} {
		t.Run(errcode.Name(code), func(t *testing.T) {
			withSubscriber(t, func(t *testing.T, f followed) {
				s := subscribe(t, f.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k", HeartbeatMs: 3000})
				s.wantDuring(6*time.Second, "1..")
				f.failRuns(code)
				f.log.change(t, "k", 3)
				s.wantDuring(12*time.Second, ".!!!")
				f.log.processor.setAfter(nil)
				if got := strings.TrimLeft(s.during(12*time.Second), "!"); !strings.HasPrefix(got, "3.") || strings.Contains(got, "!") {
					t.Errorf("got the events %q after the outage", got)
				}
			})
		})
	}
}

func TestQueryIsStaleWhileItsFeedMayLackChanges(t *testing.T) {
	for name, dead := range map[string]bool{"the partition is stalled": false, "the processor is dead": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := newLog()
				log.change(t, "k", 1)
				log.setProcessor(7, false) // the feed starts after these changes
				s := subscribe(t, newService(t, log, nil), &edgev1.SubscribeRequest{Concern: "a", Key: "k", HeartbeatMs: 3500})
				s.wantDuring(7*time.Second, "1..")

				after := &rkcyv1.Instance{Version: 3}
				log.processor.store("k", after)
				log.setProcessor(8, dead)
				s.wantDuring(14*time.Second, ".!!!")

				raw, err := proto.Marshal(&rkcyv1.Change{Key: "k", After: after})
				if err != nil {
					t.Fatal(err)
				}
				log.setProcessor(8, false)
				log.number(changes, []byte("k"), raw, 8)
				s.wantDuring(7*time.Second, "3..")
			})
		})
	}
}

func TestSinglePanicGoesUnnoticed(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error {
			f.log.processor.setAfter(nil)
			return txn.Errorf(errcode.Internal, "the function has panicked")
		})
		f.log.change(t, "k", 3)
		f.wantDuring(15*time.Second, "3.")
	})
}

func TestBrokenFunctionRunsRarelyAndFailsOnlyNewcomers(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.failRuns(errcode.Internal)
		f.log.change(t, "k", 3)
		f.join(t, "k").ends(codes.Internal, "INTERNAL")
		f.wantDuring(time.Minute, "!!!!")
		f.log.processor.takeRuns()
		for version := range uint64(60) {
			f.log.change(t, "k", 5+2*version)
			f.during(time.Second)
		}
		if n := f.log.processor.takeRuns(); n > 3 {
			t.Errorf("%d runs in a minute have each written a dead letter", n)
		}
	})
}

func TestSpentBudgetIsStaleWhetherOrNotHiddenInstanceChanges(t *testing.T) {
	for _, changes := range []bool{false, true} {
		withLimits(t, func(_ *testing.T, l *limited) {
			l.set(1, 0)
			mallory := l.subscribe("mallory", 1500)
			mallory.wantDuring(1500*time.Millisecond, "0.")
			l.admission.Budget(admission.CallerOf(user("mallory"), "")).Charge(2 * time.Second) // updates pause for 10 s
			if changes {
				l.set(3, 0)
			}
			mallory.wantDuring(12*time.Second, "...!!!..")
		})
	}
}

func TestLongLineMakesUnchangedQueriesStaleToo(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		const cost = 50 * time.Millisecond
		c.startWorker(map[string]time.Duration{"hot": cost, "k": cost})
		c.log.change(t, "hot", 1)
		c.want(c.watch(user("ann")), "\x01")
		c.want(c.watchKey(user("mallory"), "k", "Probe"), "\x01")
		ann, probe := c.watchers["ann"], c.watchers["mallory"]
		for i := range 60 {
			c.want(c.watchKey(user("mallory"), "hot", fmt.Sprint("Show", i)), "\x01")
		}
		time.Sleep(30 * time.Second)
		if probe.Stale() {
			t.Error("an idle query is stale")
		}
		c.log.change(t, "hot", 2)
		time.Sleep(5 * time.Second)
		if !probe.Stale() || ann.Stale() {
			t.Errorf("the caller with the line is stale: %t, the bystander: %t", probe.Stale(), ann.Stale())
		}
		time.Sleep(time.Minute)
		if probe.Stale() {
			t.Error("the query has not recovered")
		}
	})
}

func TestTakeoverRefreshesQueriesWithoutStampede(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		const queries = 1000
		report := func(r *rkcyv1.CutReport) {
			raw, err := proto.Marshal(r)
			if err != nil {
				t.Fatal(err)
			}
			c.log.append(reports, nil, raw)
		}
		var all []func() (string, error)
		for i := range queries {
			all = append(all, c.watchKey(user(fmt.Sprint("user", i)), "k", fmt.Sprint("Show", i)))
			c.want(all[i], "\x01")
		}
		c.log.processor.takeRuns()
		c.log.processor.setAfter(func(_ context.Context, result *txn.Result, _ *rkcyv1.ReadSet) error {
			result.Value = []byte("new release")
			return nil
		})
		report(&rkcyv1.CutReport{CutNumber: 7, Closes: true})
		if n := c.log.processor.takeRuns(); n != 0 {
			t.Fatalf("a progress report has caused %d runs", n)
		}
		report(&rkcyv1.CutReport{Closes: true})
		var perSecond []int
		total := 0
		for range 12 {
			n := c.log.processor.takeRuns()
			perSecond = append(perSecond, n)
			total += n
		}
		if total != queries || slices.Max(perSecond) > queries/5 {
			t.Errorf("the runs per second are %v, want one for each query within 10 s", perSecond)
		}
		for _, next := range all {
			c.want(next, "new release")
		}
	})
}

func TestMaximumAgeShowsChangeThatNoFeedHas(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.log.processor.store("k", &rkcyv1.Instance{Version: 7})
		if got := f.during(178 * time.Second); strings.Trim(got, ".") != "" {
			t.Fatalf("got the events %q before the query has expired", got)
		}
		if got := f.during(122 * time.Second); strings.Trim(got, ".") != "7" {
			t.Fatalf("got the events %q, want the new version", got)
		}
		f.wantRuns(1)
	})
}

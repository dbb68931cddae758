package registry

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// If several records claim the same run, the first wins. A snapshot preserves the runs, and a
// schedule starts at the time when it is published.
func TestScheduleRecords(t *testing.T) {
	j, offset := newStateBuilder(slog.New(slog.DiscardHandler)), int64(0)
	at := func(text string) time.Time {
		got, err := time.Parse("2006-01-02 15:04", "2026-06-"+text)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	add := func(key string, m proto.Message) bool {
		value, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		offset++
		return j.add(logrecord.Record{Offset: offset - 1, Key: []byte(key), Value: value})
	}
	nightly := &platformv1.Schedule{Name: new("nightly"), Cron: new("0 3 * * *"), Method: new("shop.Shop/Report")}
	publish := func(when string, all ...*platformv1.Schedule) {
		add(platformKey, &rkcyv1.PlatformVersion{
			Version: j.state.Current.GetVersion() + 1, TimeMs: at(when).UnixMilli(),
			Config: &rkcyv1.PlatformConfig{Schedules: all},
		})
	}
	run := func(planned, member string, attempt uint32, ended string) bool {
		r := &rkcyv1.ScheduleRun{
			Schedule: "nightly", Id: planned, PlannedMs: at(planned).UnixMilli(), Member: member, Attempt: attempt,
			BegunMs: at(planned).UnixMilli(),
		}
		if ended != "" {
			r.EndedMs = at(ended).UnixMilli()
		}
		return add("run", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Run{Run: r}})
	}
	due := func(missed, now string) string {
		c := proto.CloneOf(nightly)
		c.Missed = &missed
		due, next := j.state.Due(c, at(now))
		text := "-"
		if !due.IsZero() {
			text = due.UTC().Format("02")
		}
		return text + " " + next.UTC().Format("02")
	}
	want := func(what string, got, want any) {
		t.Helper()
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	publish("01 12:00", nightly)
	want("on the day that it is published", due("once", "01 13:00"), "- 02")
	want("once", due("once", "04 04:00"), "04 05")
	want("all", due("all", "04 04:00"), "02 05")
	want("skip", due("skip", "04 04:00"), "- 05")
	want("skip, in time", due("skip", "04 03:00"), "04 05")
	want("first", run("04 03:00", "a", 1, ""), true)
	want("overruns before the next run", j.state.Overruns(nightly, at("05 03:00")), false)
	want("overruns after it", j.state.Overruns(nightly, at("05 03:02")), true)
	want("second", run("04 03:00", "b", 1, ""), false)
	want("an earlier one", run("03 03:00", "b", 1, ""), false)
	want("takeover", run("04 03:00", "b", 2, ""), true)
	want("takeover that is too late", run("04 03:00", "c", 2, ""), false)
	snapshot := j.state.snapshot(time.Time{}, func(string) bool { return true })
	before := j.state.Schedule("nightly")
	want("snapshot", add(keySnapshot, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Snapshot{Snapshot: snapshot}}), true)
	if after := j.state.Schedule("nightly"); !proto.Equal(before, after) || OpenRun(after).GetMember() != "b" ||
		OpenRun(after).GetCall() == nil {
		t.Errorf("after the snapshot %v, before it %v", after, before)
	}
	want("the first process ends it", run("04 03:00", "a", 1, "04 03:01"), true)
	want("overruns after its end", j.state.Overruns(nightly, at("05 03:02")), false)
	want("so does the second", run("04 03:00", "b", 2, "04 03:02"), false)
	want("again", run("04 03:00", "b", 1, ""), false)
	want("the next day", due("once", "05 03:00"), "05 06")
	publish("07 12:00", nightly, &platformv1.Schedule{Name: new("other"), Cron: new("@daily")})
	want("another schedule is new", due("all", "07 13:00"), "05 08")
	nightly.Cron = new("0 4 * * *")
	publish("08 12:00", nightly)
	want("other times", due("all", "08 13:00"), "- 09")
}

// A run that may predate a recovery counts as begun at its planned time, so that an edge does not repeat it once its
// idempotency key may have expired. Its failure stays visible after later runs.
func TestRunFromBeforeRecoveryKeepsItsAge(t *testing.T) {
	s := stateOf(&rkcyv1.PlatformSnapshot{Schedules: []*rkcyv1.ScheduleState{{Name: "nightly", AttemptedMs: 100}}})
	for _, c := range []struct{ planned, begun int64 }{{100, 100}, {200, 900}} {
		r := &rkcyv1.ScheduleRun{Schedule: "nightly", Id: fmt.Sprint(c.planned), PlannedMs: c.planned, Attempt: 1, BegunMs: 900}
		s.applyRun(r)
		if got := OpenRun(s.Schedule("nightly")).GetBegunMs(); got != c.begun {
			t.Errorf("the run at %d has begun at %d, want %d", c.planned, got, c.begun)
		}
		r.EndedMs, r.Error = 901, &rkcyv1.Error{}
		s.applyRun(r)
		if len(s.Obligations) != 1 {
			t.Errorf("after the run at %d, the obligations are %v, want one", c.planned, s.Obligations)
		}
	}
}

func TestRunIsWithdrawnByLaterPauseOrRemoval(t *testing.T) {
	r := &rkcyv1.ScheduleRun{Schedule: "nightly", Id: "a", PlannedMs: 100}
	for pausedMs, want := range map[int64]bool{0: false, 50: false, 150: true} {
		s := &State{schedules: []*rkcyv1.ScheduleState{{Name: "nightly", Runs: []*rkcyv1.ScheduleRun{r}}}}
		if pausedMs > 0 {
			s.Pauses = []*rkcyv1.Operation{{TimeMs: pausedMs, Scope: &rkcyv1.PauseScope{Schedule: "nightly"}}}
		}
		if got := s.Withdrawn(r); got != want {
			t.Errorf("after a pause at %d, the run is withdrawn: %v, want %v", pausedMs, got, want)
		}
	}
	if !(&State{}).Withdrawn(r) {
		t.Error("the run of a removed schedule is not withdrawn")
	}
}

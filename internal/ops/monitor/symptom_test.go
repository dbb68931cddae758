package monitor

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSymptomsBecomeProblemsAndClear(t *testing.T) {
	start := time.Now()
	type round = func(*symptoms, uint64)
	constant := func(p processor.Status) round { return func(s *symptoms, _ uint64) { s.checkProcessor(&p) } }
	reader := func(w writer.Status) round {
		return func(s *symptoms, _ uint64) { s.checkReader(ReaderStatus{Status: w}) }
	}
	edge := func(e dispatch.Status) round {
		callers := func(int) []admission.CallerUse {
			return []admission.CallerUse{{Caller: "user:eve", Rejected: 9}, {Caller: "user:bob"}}
		}
		return func(s *symptoms, _ uint64) { s.checkEdge(e, callers) }
	}
	var tasks TaskFailures
	const end = 2000
	for _, c := range []struct {
		// want is reported from the second from until the second to.
		want     string
		from, to uint64
		check    round
	}{
		{"transaction_overdue", 151, end, constant(processor.Status{Waiting: engine.Waiting{OldestMs: start.UnixMilli() + 1}})},
		{"be undone: why", 0, end, constant(processor.Status{Waiting: engine.Waiting{Stuck: 1, StuckCause: "why"}})},
		{"compensation of 2 sagas", 0, end, constant(processor.Status{Waiting: engine.Waiting{OverdueUndos: 2}})},
		{"dead_letters", 0, 300, constant(processor.Status{Stats: engine.Stats{DeadLetters: 1}})},
		{"processor_shedding", 0, 60, constant(processor.Status{Stats: engine.Stats{Shed: 1}})},
		{"commits_lost", 3, 603, func(s *symptoms, i uint64) { s.checkProcessor(&processor.Status{Lost: min(i, 3)}) }},
		{"function_mismatches", 1801, end, func(s *symptoms, i uint64) {
			s.checkProcessor(&processor.Status{Stats: engine.Stats{Mismatches: i}})
		}},
		{"function_mismatches", 0, 0, constant(processor.Status{Stats: engine.Stats{Mismatches: 50}})},
		{"storage_lag", 91, end, reader(writer.Status{Oldest: start})},
		{"updates time out", 10, end, reader(writer.Status{Oldest: start, Outage: writer.ErrUpdateTimeout})},
		{"database_overloaded", 15, 105, func(s *symptoms, i uint64) {
			var r ReaderStatus
			if i < 100 && i%5 == 0 {
				r.WriteSpacing = time.Second
			}
			s.checkReader(r)
			s.checkFlowControl()
		}},
		{"database_unavailable", 10, end, reader(writer.Status{Oldest: start, Outage: errors.New("refused")})},
		{"reached by edge-2", 20, end, func(s *symptoms, _ uint64) { s.checkPeers([]string{"edge-2"}) }},
		{"first-hand", 20, end, func(s *symptoms, _ uint64) {
			reported := health.CheckFailed.New("reported", "")
			reported.SinceMs = 1
			s.checkOwnView([]*rkcyv1.Problem{reported, health.NoEdge.New("", ""), health.DatabaseUnavailable.New("first-hand", "")})
		}},
		{"rows_rejected", 10, end, reader(writer.Status{Rejected: 1})},
		{"trigger_retrying", 360, end, func(s *symptoms, i uint64) { s.checkTriggers(i / 60) }},
		{"live_queries_late", 15, 105, func(s *symptoms, i uint64) {
			delay := time.Second
			if i < 100 && i%5 == 0 || i == 500 { // the last is a single burst
				delay = 3 * time.Second
			}
			s.checkLiveQueries(delay)
		}},
		{"edge_shedding", 0, 60, edge(dispatch.Status{Shed: 1})},
		{`["user:eve"]`, 0, 60, edge(dispatch.Status{Limited: map[string]uint64{"user:*": 9}})},
		{`"trim"`, 300, end, func(s *symptoms, i uint64) {
			if i%60 == 0 {
				tasks.Add("trim")
			}
			s.checkTasks(&tasks)
		}},
	} {
		s, now := &symptoms{}, start
		for i := range uint64(end) {
			s.begin(now)
			c.check(s, i)
			got := health.Texts(s.found)
			ok := len(got) == 0
			if i >= c.from && i < c.to {
				ok = len(got) == 1 && strings.Contains(got[0], c.want)
			}
			if !ok {
				t.Errorf("%s: after %d s, the problems are %q", c.want, i, got)
				break
			}
			now = now.Add(time.Second)
		}
	}
}

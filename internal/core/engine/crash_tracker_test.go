package engine

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newCrashedStepper returns a stepper whose partition records attempts, and has instance "a" in memory.
func newCrashedStepper(t *testing.T) *stepper {
	s := newStepper(t, 0)
	s.step(s.request("Look", "a"))
	s.commit()
	p := s.env.partitions[s.tp]
	p.crashHistory.crashes = recordAfterCrashes
	s.crashes.adopt(p)
	return s
}

func TestCrashesOfAllPartitionsGetOneWarning(t *testing.T) {
	var log strings.Builder
	s := newStepper(t, 0)
	s.env.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	for range 13 {
		s.crashes.adopt(&partition{crashHistory: crashHistory{crashes: recordAfterCrashes}})
	}
	if got := log.String(); strings.Count(got, "WARN") != 1 || !strings.Contains(got, "ends_after=1m33s") {
		t.Errorf("the log is %q, want one warning that says when it ends", got)
	}
}

func TestEngineHaltsAroundEachRecordedAttempt(t *testing.T) {
	s := newCrashedStepper(t)
	records := []logrecord.Record{s.request("Append", "a"), s.request("Append", "a")}
	records[0].Offset, records[1].Offset = s.offset, s.offset+1
	s.Step(Input{Now: stepTime, Records: records})
	type halt struct{ candidates, replies int }
	var got []halt
	for ; s.Halted(); s.Resume() {
		for _, c := range s.PoisonCandidates {
			got = append(got, halt{len(c.candidates), len(s.out.effects.Replies)})
		}
	}
	// Each visit is named before it runs, and cleared by the checkpoint that names the next one.
	if want := []halt{{1, 0}, {1, 1}, {0, 2}}; !slices.Equal(got, want) {
		t.Errorf("the candidates and replies at each halt are %v, want %v", got, want)
	}
	if b := s.commit(); b.Inputs != 2 {
		t.Errorf("the batch has %d inputs, want 2", b.Inputs)
	}
}

// A limit can run out while the checkpoint is written. Refusing the visit then would leave its attempt open.
func TestHeldVisitRunsDespiteLimits(t *testing.T) {
	for name, mark := range map[string]func(*rkcyv1.Transaction){
		"budget": func(t *rkcyv1.Transaction) { t.EndUser = true },
		"reruns": func(t *rkcyv1.Transaction) { t.Live = rkcyv1.LiveRun_LIVE_RUN_AGAIN },
	} {
		t.Run(name, func(t *testing.T) {
			s, throttle := newCrashedStepper(t), &fixedThrottle{}
			s.env.cfg.Budgets = throttle
			limited, decoded := s.request("Look", "a"), &rkcyv1.ProcessRecord{}
			if err := proto.Unmarshal(limited.Value, decoded); err != nil {
				t.Fatal(err)
			}
			mark(decoded.GetVisit().GetTxn())
			limited.Value = serialized(proto.Marshal(decoded))
			s.step(limited, s.request("Append", "a"))
			if !s.crashes.attempt.held {
				t.Fatal("the visit is not held")
			}
			*throttle = fixedThrottle{wait: time.Second, refusal: txn.Errorf(errcode.ResourceExhausted, "no time for reruns")}
			for s.Halted() {
				s.Resume()
			}
			if b := s.commit(); b.Inputs != 2 {
				t.Errorf("the batch has %d inputs, want 2", b.Inputs)
			}
		})
	}
}

func TestHaltedEngineCannotEndItsBatch(t *testing.T) {
	s := newCrashedStepper(t)
	s.step(s.request("Append", "a"))
	if _, err := s.Ready(false); err == nil {
		t.Error("the batch has consumed a record whose visit has not run")
	}
}

package engine

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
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

func TestHaltedEngineCannotEndItsBatch(t *testing.T) {
	s := newCrashedStepper(t)
	s.step(s.request("Append", "a"))
	if _, err := s.Ready(false); err == nil {
		t.Error("the batch has consumed a record whose visit has not run")
	}
}

package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
)

func TestFullIdempotencyMemoryIsACondition(t *testing.T) {
	x := newTable(t)
	e := x.engines["alpha"].engine
	e.env.cfg.IdempotencyBytes = 1
	if got := e.Conditions(); len(got) != 0 {
		t.Fatalf("without records: %v", got)
	}
	x.submitAs(request{key: "k", print: "a"}, "alpha/k0 Append")
	x.rest()
	if got := e.Conditions(); len(got) != 1 || got[0].Kind != health.DatabaseBehind {
		t.Errorf("with a record that the database lacks: %v", got)
	}
}

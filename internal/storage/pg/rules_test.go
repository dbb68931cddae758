package pg

import (
	"errors"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
)

// An index that a migration adds is reported, but does not keep a process from starting.
func TestCheckIndexesNamesMissingSizeLimit(t *testing.T) {
	target := constrained(t, storagetest.NewKind(), `CREATE INDEX ON first (big, id)`, `CREATE INDEX ON first (md5("user"))`)
	if err := CheckIndexes(t.Context(), target); err != nil {
		t.Error(err)
	}
	execute(t, target.cfg.DSN, `CREATE INDEX by_user ON first ("user", big)`)
	const want = `size_limit: {name: "by_user", column: ["user", "big"]}`
	if err := CheckIndexes(t.Context(), target); !errors.Is(err, ErrUnsafeSchema) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a request for %s", err, want)
	}
	if err := CheckIndexes(t.Context(), target); !strings.Contains(err.Error(), "drop it in a migration") {
		t.Errorf("the error has no remedy for an index that is left over: %v", err)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

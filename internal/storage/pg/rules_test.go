package pg

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
)

// An index that a migration adds is reported, but does not keep a process from starting.
func TestWarningNamesMissingSizeLimit(t *testing.T) {
	target := constrained(t, storagetest.NewKind(), `CREATE INDEX ON first (big, id)`, `CREATE INDEX ON first (md5("user"))`)
	if got, err := Warnings(t.Context(), target); err != nil || len(got) > 0 {
		t.Errorf("got %q, %v", got, err)
	}
	execute(t, target.cfg.DSN, `CREATE INDEX by_user ON first ("user", big)`)
	const want = `size_limit: {name: "by_user", column: ["user", "big"]}`
	if got, err := Warnings(t.Context(), target); len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("got %q, %v; want a request for %s", got, err, want)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

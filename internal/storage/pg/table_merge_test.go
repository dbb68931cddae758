package pg

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// An update succeeds although the table would reject the same values as a new row.
func TestUpdateIsNotCheckedAsInsertion(t *testing.T) {
	k := storagetest.NewKind()
	const closed = ` ADD open boolean DEFAULT true CHECK (open); ALTER TABLE `
	for name, change := range map[string]string{
		"omitted column": `ALTER TABLE own` + closed + `own ALTER open SET DEFAULT false`,
		"omitted column, domain": `CREATE DOMAIN mail AS text NOT NULL;
ALTER TABLE own ADD mail mail DEFAULT 'a'; ALTER TABLE own ALTER mail DROP DEFAULT`,
		"trigger": `CREATE FUNCTION closed() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''closed''; END';
CREATE TRIGGER closed BEFORE INSERT ON own FOR EACH ROW EXECUTE FUNCTION closed()`,
	} {
		t.Run(name, func(t *testing.T) {
			target := ready(t, []rkcyimpl.Mapping{k.Mapping("own", "own")})
			bisect(t, target, batch("own", storagetest.Put(k.Thing("a", map[string]any{"double": 1.0}), 1)))
			execute(t, target.cfg.DSN, change)
			update := storagetest.Put(k.Thing("a", map[string]any{"double": 2.0}), 2)
			if err := storagetest.WriteAll(t.Context(), target, batch("own", update)); err != nil {
				t.Fatal(err)
			}
			if got := query[float64](t, target, `SELECT "double" FROM own WHERE rkcy_version = 2`); got != 2 {
				t.Errorf("the column has the value %v", got)
			}
		})
	}
}

func query[T any](t *testing.T, target *Target, sql string) (out T) {
	t.Helper()
	if err := target.pool.QueryRow(t.Context(), sql).Scan(&out); err != nil {
		t.Fatal(err)
	}
	return out
}

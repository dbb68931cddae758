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
		"omitted column":           `ALTER TABLE own` + closed + `own ALTER open SET DEFAULT false`,
		"omitted column, in child": `ALTER TABLE own_word` + closed + `own_word ALTER open SET DEFAULT false`,
		"omitted column, domain": `CREATE DOMAIN mail AS text NOT NULL;
ALTER TABLE own ADD mail mail DEFAULT 'a'; ALTER TABLE own ALTER mail DROP DEFAULT`,
		"trigger": `CREATE FUNCTION closed() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''closed''; END';
CREATE TRIGGER closed BEFORE INSERT ON own FOR EACH ROW EXECUTE FUNCTION closed()`,
	} {
		t.Run(name, func(t *testing.T) {
			target := ready(t, []rkcyimpl.Mapping{k.ChildMapping("own", "own")})
			bisect(t, target, batch("own", storagetest.Put(worded(k, "a", 3, 1), 1)))
			execute(t, target.cfg.DSN, change)
			const versions = `SELECT string_agg(xmin::text, ' ' ORDER BY "order") FROM own_word`
			before := query[string](t, target, versions)
			if err := storagetest.WriteAll(t.Context(), target, batch("own", storagetest.Put(worded(k, "a", 3, 2), 2))); err != nil {
				t.Fatal(err)
			}
			if got := query[float64](t, target, `SELECT "double" FROM own WHERE rkcy_version = 2`); got != 2 {
				t.Errorf("the column has the value %v", got)
			}
			if query[string](t, target, versions) != before {
				t.Error("unchanged child rows were written again")
			}
		})
	}
}

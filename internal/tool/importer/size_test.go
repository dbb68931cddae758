package importer

import (
	"fmt"
	"math/rand/v2"
	"sort"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// write stores the instance that has the given column values, and fails if PostgreSQL rejects its row.
func write(t *testing.T, target storageapi.Target, c Mapped, values ...any) {
	t.Helper()
	m, err := c.Mapping.Decode(values)
	if err == nil {
		err = c.Fit(time.Now(), m)
	}
	if err != nil {
		t.Fatal(err)
	}
	raw, err := proto.Marshal(m)
	if err == nil {
		err = storagetest.WriteAll(t.Context(), target, storageapi.Batch{
			Partition: storageapi.Partition{Concern: c.Mapping.Concern, Generation: 1},
			Changes:   []*rkcyv1.Change{{Key: c.Mapping.KeyOf(values), After: &rkcyv1.Instance{Value: raw, Version: 2}}},
		})
	}
	if err != nil {
		t.Error(err)
	}
}

// PostgreSQL accepts the largest value that the limits of an imported index allow, even if it cannot be compressed.
func TestSizeLimitsHoldInPostgreSQL(t *testing.T) {
	// join returns a function that builds a value from n random elements.
	join := func(prefix, separator, suffix string, element func(*rand.Rand) string) func(int) string {
		return func(n int) string {
			r, all := rand.New(rand.NewPCG(1, 2)), make([]string, n)
			for i := range all {
				all[i] = element(r)
			}
			return prefix + strings.Join(all, separator) + suffix
		}
	}
	letter := func(r *rand.Rand) string { return string(rune('a' + r.IntN(26))) }
	digit := func(r *rand.Rand) string { return fmt.Sprint(1 + r.IntN(9)) }
	text := join("", "", "", letter)
	d := newDatabase(t)
	for i, c := range []struct {
		typ, ddl string
		value    func(n int) string
		// least is the number of elements that must be allowed.
		least int
	}{
		{"text", "CREATE INDEX ON @ (v)", text, 2680},
		{"text", "CREATE INDEX ON @ (v, absent, id)", text, 2600},
		{"text", "CREATE INDEX ON @ (absent, id) INCLUDE (v)", text, 2600},
		{"text", "CREATE INDEX ON @ ((v || 'a suffix' || v))", text, 1300},
		{"text", "CREATE INDEX ON @ (upper(v))", text, 800},
		{"text", "ALTER TABLE @ ADD copy text GENERATED ALWAYS AS (lower(v)) STORED; CREATE INDEX ON @ (copy)", text, 800},
		{"text", "CREATE INDEX ON @ USING gist (v)", text, 800},
		{"text", "CREATE INDEX ON @ USING brin (v)", text, 2600},
		{"text", "CREATE INDEX ON @ USING gin (to_tsvector('simple', v))", join("", " ", "", func(r *rand.Rand) string {
			return letter(r) + letter(r) + digit(r) + "-" + letter(r) + letter(r) + letter(r)
		}), 10_000},
		{"varchar(1000)", "CREATE INDEX ON @ (v)",
			join("", "", "", func(r *rand.Rand) string { return string(rune(0x20000 + r.IntN(40000))) }), 670},
		{"numeric", "CREATE INDEX ON @ (v)", join("", "", ".1", digit), 5000},
		{"bigint[]", "CREATE INDEX ON @ (v)", join("{", ",", "}", func(r *rand.Rand) string { return fmt.Sprint(r.Int64()) }), 150},
		{"text[]", "CREATE INDEX ON @ (v)", join("{", ",", "}", letter), 250},
		{"text[]", "CREATE INDEX ON @ USING gin (v)", join("{", "", "}", letter), 2600},
		{"jsonb", "CREATE INDEX ON @ (v)", join("[", ",", "]", digit), 100},
	} {
		t.Run(c.typ+" "+c.ddl, func(t *testing.T) {
			name := fmt.Sprint("sized", i)
			d.exec(t, strings.ReplaceAll("CREATE TABLE @ (id bigint PRIMARY KEY, absent bigint, v "+c.typ+" NOT NULL);"+c.ddl, "@", name))
			concerns, _, refused := d.imported(t, Choices{}, name)
			if refused != "" {
				t.Fatal(refused)
			}
			fit := func(n int) error {
				m, err := concerns[0].Mapping.Decode([]any{"1", nil, c.value(n)})
				if err != nil {
					t.Fatal(err)
				}
				return concerns[0].Fit(time.Now(), m)
			}
			n := sort.Search(2*c.least, func(n int) bool { return fit(n+1) != nil })
			err := fit(n + 1)
			if n < c.least || txn.CodeOf(err) != errcode.InvalidArgument {
				t.Fatalf("%d elements are allowed, and one more gives %v", n, err)
			}
			if details := txn.AsError(err).Details; details[errdetail.Field] != "v" || details[errdetail.LimitBytes] == "" {
				t.Errorf("the error %q has the details %v", err, details)
			}
			write(t, d.open(t, concerns), concerns[0], "1", nil, c.value(n))
		})
	}
}

// An update does not evaluate the constraints of an omitted column against the value that a new row would get.
func TestUpdateKeepsOmittedColumnOfConstrainedDomain(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `CREATE DOMAIN address AS text NOT NULL; CREATE TABLE contact (id integer PRIMARY KEY, mail address, points integer NOT NULL);
INSERT INTO contact VALUES (1, 'zoe@example.com', 0)`)
	concerns, _, refused := d.imported(t, Choices{Accept: []string{"mail"}}, "contact")
	if refused != "" {
		t.Fatal(refused)
	}
	write(t, d.open(t, concerns), concerns[0], "1", int32(5))
	var got string
	if err := d.conn.QueryRow(t.Context(), "SELECT contact::text FROM contact").Scan(&got); err != nil || got != "(1,zoe@example.com,5)" {
		t.Errorf("the row is %s, %v", got, err)
	}
}

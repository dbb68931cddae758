package indexes

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// item is the model of a ticket: a show, or a seat that refers to its show. Its title is unique.
type item struct {
	title, show string
	// price orders the one list of the price index.
	price int
}

// catalog is the model of a venue, by key.
type catalog map[string]item

// priceIndexes is the number of stored names that the price index can have.
const priceIndexes = 8

func priceIndex(version int) string { return fmt.Sprint("ticket_price", version) }

// venue is a platform whose tickets have a unique field, a reference, and an index that releases add, replace and drop. It
// keeps a model of them.
type venue struct {
	*nodetest.Platform
	migrations fstest.MapFS
	// release is the version of the price index in the running program, or 0 if it has none.
	release int
	// indexed counts the calls that derive an entry of the price index from a ticket.
	indexed atomic.Int64
	// front is the running process.
	front atomic.Pointer[nodetest.Node]

	// mu guards the model. Whoever holds it may send requests, and so keeps the load out.
	mu    sync.Mutex
	model catalog
}

// newVenue returns a venue that runs the given release.
func newVenue(t *testing.T, release int) *venue {
	t.Helper()
	sql := "-- +goose Up\n" + pg.Schema(indexed.TicketMapping()) + pg.Schema(storageapi.UniqueMapping("ticket_type", nil)) +
		pg.Schema(storageapi.ListMapping("ticket_by_owner", nil))
	for version := range priceIndexes {
		sql += pg.Schema(storageapi.ListMapping(priceIndex(version+1), nil))
	}
	v := &venue{migrations: fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}, release: release, model: catalog{}}
	v.Platform = nodetest.NewPlatform(t, v.app(), nodetest.Partitioned("ticket", 1))
	v.File.Concerns[0].Preload = new(true)
	v.Command(v.app(), "db", "migrate")
	v.open()
	return v
}

func (v *venue) app() platform.Application { return v.program(v.release) }

func (v *venue) program(release int) platform.Application {
	ticket := func(m proto.Message) *indexed.Ticket { return m.(*indexed.Ticket) }
	show := func(m proto.Message) string { return ticket(m).GetOwner() }
	c := indexed.NewTicket(nil)
	c.Unique = []rkcyimpl.Unique{{Field: "type", Index: "ticket_type", Value: func(m proto.Message) string { return ticket(m).GetType() }}}
	c.References = []rkcyimpl.Reference{{Concern: indexed.TicketConcern, Key: show, Index: "ticket_by_owner"}}
	c.Indexes = []rkcyimpl.Index{{Name: "ticket_by_owner", Value: show}}
	if release > 0 {
		c.Indexes = append(c.Indexes, rkcyimpl.Index{
			Name: priceIndex(release),
			Value: func(proto.Message) string {
				v.indexed.Add(1)
				return "all"
			},
			Order: func(m proto.Message) []byte { return fmt.Appendf(nil, "%06.0f", ticket(m).GetScore()) },
		})
	}
	return platform.Application{Name: "venue", Concerns: []rkcyimpl.Concern{c}, Migrations: maps.Clone(v.migrations)}
}

// open starts a process of the current release, and then stops the previous one.
func (v *venue) open() {
	v.T.Helper()
	if old := v.front.Swap(v.Start(v.app(), node.AllRoles())); old != nil {
		old.Stop()
	}
}

// close stops the platform once the database has all changes. The caller keeps the load out.
func (v *venue) close() {
	v.T.Helper()
	v.awaitRows()
	v.front.Load().Stop()
}

// deploy publishes a release, and replaces the running process with it.
func (v *venue) deploy(release int) error {
	v.T.Helper()
	// The first migration has created the tables of all releases, but has guarded only those of the first.
	if _, err := v.output(v.program(release), "db", "migrate", "--check"); err != nil && !errors.Is(err, pg.ErrUnguarded) {
		return err
	}
	if err := v.Publish(v.program(release)); err != nil {
		return err
	}
	v.mu.Lock()
	v.release = release
	v.mu.Unlock()
	v.open()
	return nil
}

// output runs a command, and returns what it has printed.
func (v *venue) output(app platform.Application, args ...string) (string, error) {
	v.T.Helper()
	var out strings.Builder
	err := v.CommandTo(&out, app, args...)
	return out.String(), err
}

// queryValue returns the result of a query that has one row and one column.
func queryValue[T any](w *nodetest.Platform, sql string) (value T) {
	w.T.Helper()
	conn, err := pgx.Connect(w.T.Context(), w.DSN)
	w.Must(err)
	defer func() { _ = conn.Close(w.T.Context()) }()
	w.Must(conn.QueryRow(w.T.Context(), sql).Scan(&value))
	return value
}

// awaitRows waits until the table has the rows of the model.
func (v *venue) awaitRows() {
	v.T.Helper()
	var want []string
	for _, key := range slices.Sorted(maps.Keys(v.model)) {
		want = append(want, fmt.Sprint(key, " ", v.model[key].title, " ", v.model[key].show, " ", v.model[key].price))
	}
	testkit.Eventually(v.T, "the table matches the model", func() error {
		got := queryValue[[]string](v.Platform, `SELECT array_agg(format('%s %s %s %s', id, type, owner, score) ORDER BY id) FROM ticket`)
		if !slices.Equal(got, want) {
			return fmt.Errorf("it has %q, want %q", got, want)
		}
		return nil
	})
}

// awaitComplete waits until the database knows that every index of the release is complete.
func (v *venue) awaitComplete() {
	v.T.Helper()
	query := fmt.Sprintf(`SELECT count(*) FROM rkcy_index WHERE state = 'complete' AND NOT stale
		AND name IN ('ticket_type', 'ticket_by_owner', '%s')`, priceIndex(v.release))
	testkit.Until(v.T, "the indexes are complete", func() bool { return queryValue[int](v.Platform, query) == 2+min(v.release, 1) })
}

// insertSQL returns the statement that inserts the rows of a catalog.
func insertSQL(rows catalog) string {
	var values []string
	for key, it := range rows {
		values = append(values, fmt.Sprintf("('%s', '%s', 0, NULL, %d, false, '', '0', nullif('%s', ''), 1, now())",
			key, it.title, it.price, it.show))
	}
	return "INSERT INTO ticket VALUES " + strings.Join(values, ", ")
}

// showOf returns the rows that the migration with the given number inserts: a show and three seats.
func showOf(migration int) catalog {
	show := fmt.Sprint("show", migration)
	rows := catalog{show: {title: "title of " + show}}
	for seat := range 3 {
		key := fmt.Sprint(show, "-", seat)
		rows[key] = item{title: "title of " + key, show: show, price: 10 * seat}
	}
	return rows
}

// migrate adds a migration that inserts a show, and runs it. The caller adds the rows to the model.
func (v *venue) migrate() (rows catalog, output string) {
	v.T.Helper()
	number := len(v.migrations) + 1
	rows = showOf(number)
	v.migrations[fmt.Sprintf("%05d_show.sql", number)] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + insertSQL(rows) + ";\n")}
	output, err := v.output(v.app(), "db", "migrate")
	v.Must(err)
	return rows, output
}

// awaitNoticed waits until the processors know of the writes outside the log. The commands allow only a few seconds for
// that, which a busy machine can exceed.
func (v *venue) awaitNoticed() {
	v.T.Helper()
	query := fmt.Sprintf(`SELECT count(*) FROM rkcy_index WHERE stale AND name IN ('ticket_type', 'ticket_by_owner', '%s')`,
		priceIndex(v.release))
	testkit.Until(v.T, "the rebuilds have begun", func() bool { return queryValue[int](v.Platform, query) == 0 })
}

// answerTo runs a step until it has an answer.
func answerTo[T proto.Message](v *venue, step txn.TypedStep[T]) (result T, err error) {
	ctx, _ := txn.WithIdempotency(v.T.Context(), txn.NewID().String(), nil)
	for end := time.Now().Add(testkit.Timeout); ; time.Sleep(100 * time.Millisecond) {
		result, err = txn.Do(ctx, v.front.Load(), step)
		code := txn.CodeOf(err)
		transient := code == errcode.Unavailable || code == errcode.DeadlineExceeded || code == errcode.Aborted
		if !transient || time.Now().After(end) {
			return result, err
		}
	}
}

// put writes a ticket, and compares the answer with the model. The caller holds mu, if there is a load.
func (v *venue) put(key string, it item) error {
	var want errcode.Code
	for other, have := range v.model {
		if other != key && have.title == it.title {
			want = errcode.AlreadyExists
		}
	}
	ticket := &indexed.Ticket{Id: key, Type: it.title, Score: float64(it.price)}
	if it.show != "" {
		ticket.Owner = &it.show
	}
	_, err := answerTo(v, indexed.TicketUpsert(ticket, txn.AllFields))
	if (err == nil) != (want == 0) || err != nil && txn.CodeOf(err) != want {
		return fmt.Errorf("writing %s as %+v has the result %v, want the code %v", key, it, err, want) //nolint:errorlint // err may be nil
	}
	if want == 0 {
		v.model[key] = it
	}
	return nil
}

// remove is like put for a deletion.
func (v *venue) remove(key string) error {
	hasSeats := len(v.model.keys(func(it item) bool { return it.show == key })) > 0
	_, err := answerTo(v, indexed.TicketDelete(key))
	if (err != nil) != hasSeats || err != nil && txn.CodeOf(err) != errcode.FailedPrecondition {
		return fmt.Errorf("deleting %s has the result %v; it has seats: %t", key, err, hasSeats) //nolint:errorlint // err may be nil
	}
	if !hasSeats {
		delete(v.model, key)
	}
	return nil
}

// keys returns the sorted keys of the items that match.
func (c catalog) keys(match func(item) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c)), func(key string) bool { return !match(c[key]) })
}

func anyItem(item) bool { return true }

func isShow(it item) bool { return it.show == "" }

// change makes one random change, which may violate a constraint.
func (v *venue) change(rng *rand.Rand) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	keys, shows := v.model.keys(anyItem), v.model.keys(isShow)
	key := fmt.Sprint("k", rng.IntN(20))
	if len(keys) > 0 && rng.IntN(2) == 0 {
		key = keys[rng.IntN(len(keys))]
	}
	it, exists := v.model[key]
	if exists && rng.IntN(4) == 0 {
		return v.remove(key)
	}
	isSeat := exists && !isShow(it) || !exists && len(shows) > 0 && rng.IntN(4) > 0
	if isSeat {
		it.show = shows[rng.IntN(len(shows))]
	}
	it.title, it.price = fmt.Sprint("title ", rng.IntN(60)), rng.IntN(1000)
	return v.put(key, it)
}

// check compares the answers of index scans, constraints and reads with the model.
func (v *venue) check() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var errs []error
	scan := func(index, list string, want []string) {
		got, err := answerTo(v, indextree.Scan(index, list, &rkcyv1.IndexScan{Limit: 500}))
		if err != nil || !slices.Equal(got.GetKeys(), want) {
			errs = append(errs, errors.Join(fmt.Errorf("the list %s of %s is %v, want %v", list, index, got.GetKeys(), want), err))
		}
	}
	keys := v.model.keys(anyItem)
	if v.release > 0 {
		byPrice := func(a, b string) int { return cmp.Compare(v.model[a].price, v.model[b].price) }
		scan(priceIndex(v.release), "all", slices.SortedStableFunc(slices.Values(keys), byPrice))
	}
	for _, show := range v.model.keys(isShow) {
		seats := v.model.keys(func(it item) bool { return it.show == show })
		scan("ticket_by_owner", show, seats)
		errs = append(errs, v.put("impostor", item{title: v.model[show].title}))
		if len(seats) > 0 {
			errs = append(errs, v.remove(show))
		}
	}
	for _, key := range keys {
		got, err := answerTo(v, indexed.TicketRead(key))
		if it := (item{got.GetType(), got.GetOwner(), int(got.GetScore())}); err != nil || it != v.model[key] {
			errs = append(errs, errors.Join(fmt.Errorf("%s is %+v, want %+v", key, it, v.model[key]), err))
		}
	}
	return errors.Join(errs...)
}

// verify requires that "db verify" compares every index and finds no difference, and that "status" reports no failure.
func (v *venue) verify() {
	v.T.Helper()
	testkit.Eventually(v.T, "every index is compared", func() error {
		out, err := v.output(v.app(), "db", "verify")
		if err != nil {
			v.T.Fatalf("db verify: %v\n%s", err, out)
		}
		if strings.Contains(out, "not compared") {
			return errors.New(out)
		}
		return nil
	})
	testkit.Eventually(v.T, "status reports no failure", func() error {
		if out, err := v.output(v.app(), "status"); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
}

// recoveryPoint returns a value for --until that includes exactly the changes so far. The caller keeps the load out.
func (v *venue) recoveryPoint() string {
	v.T.Helper()
	v.awaitRows()
	defer time.Sleep(2 * time.Millisecond) // reports are dated in milliseconds
	return time.Now().Format(time.RFC3339Nano)
}

package inprocess

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// awaitIndex waits until the state of an index satisfies a condition.
func (w *depot) awaitIndex(name string, is func(*rkcyv1.IndexState) bool) {
	w.t.Helper()
	testkit.Eventually(w.t, "the state of "+name, func() error {
		s, err := registry.Read(w.t.Context(), w.log, w.file.Names())
		if err == nil && !is(s.Index(name)) {
			return fmt.Errorf("the index is %v", s.Index(name))
		}
		return err
	})
}

func inPhase(phase rkcyv1.IndexState_Phase) func(*rkcyv1.IndexState) bool {
	return func(x *rkcyv1.IndexState) bool { return x.GetPhase() == phase }
}

func hasFailed(x *rkcyv1.IndexState) bool { return x.GetFailure() != "" }

// wantOutput runs a command, and checks whether it fails, and that it prints the given texts.
func (w *depot) wantOutput(app platform.Application, command string, fails bool, texts ...string) {
	w.t.Helper()
	var out strings.Builder
	err := w.commandTo(&out, app, strings.Fields(command)...)
	if (err != nil) != fails || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out.String(), text) }) {
		w.t.Errorf("%s: %v\n%s\nwant failure: %t, and %q", command, err, &out, fails, texts)
	}
}

// Two slots are served by old and new processors in turn. Each client moves its own shipments between its two customers,
// and then scans their lists. Whenever a scan succeeds, it is exact.
func TestIndexIsExactAcrossUpgradeAndRollback(t *testing.T) {
	if testing.Short() {
		t.Skip("replaces the nodes of a platform several times")
	}
	const clients, each, index = 3, 150, "shipment_by_customer"
	rows := fmt.Sprintf("INSERT INTO shipment SELECT 1, i, 'a' || i / %d FROM generate_series(0, %d) AS i", each, clients*each-1)
	older, newer := depotApplication(), depotApplication(rows)
	older.Concerns[0].Indexes, older.Migrations = nil, newer.Migrations
	w := newDepot(t, older)
	w.activateAll(older)
	old := w.start(older, node.Roles{Processor: true, Storage: true})
	w.must(w.publish(newer))
	front := w.start(newer, node.Roles{Edge: true, Storage: true})

	var writes, scans atomic.Int64
	var done atomic.Bool
	var load sync.WaitGroup
	defer load.Wait()
	defer done.Store(true)
	for c := range clients {
		load.Go(func() {
			names, customerOf := []string{fmt.Sprint("a", c), fmt.Sprint("b", c)}, map[int64]string{}
			for i := range each {
				customerOf[int64(c*each+i)] = names[0]
			}
			for ; !done.Load(); time.Sleep(10 * time.Millisecond) {
				id, name := int64(c*each+rand.N(each)), names[rand.N(2)]
				ctx, _ := txn.WithIdempotency(t.Context(), txn.NewID().String(), nil)
				awaitActive(t, func() error {
					_, err := txn.Do(ctx, front, indexed.ShipmentUpdate(shipment(id, name), "customer"))
					return err
				})
				customerOf[id] = name
				writes.Add(1)
				var want []string
				for _, id := range slices.Sorted(maps.Keys(customerOf)) {
					if customerOf[id] == name {
						want = append(want, shipment(id, "").GetId())
					}
				}
				switch got, err := list(t.Context(), front, name); {
				case err == nil && slices.Equal(got, want):
					scans.Add(1)
				case txn.CodeOf(err) != errcode.Unavailable && txn.CodeOf(err) != errcode.DeadlineExceeded:
					t.Errorf("the shipments of %s are %v, %v; want %v", name, got, err, want)
					return
				}
			}
		})
	}
	await := func(counter *atomic.Int64) {
		t.Helper()
		goal := counter.Load() + 60
		testkit.Until(t, "the clients make progress", func() bool { return counter.Load() >= goal || t.Failed() })
	}

	current := w.start(newer, node.Roles{Processor: true})
	for range 2 {
		w.awaitIndex(index, inPhase(rkcyv1.IndexState_PHASE_DECLARED))
		await(&writes)
		before := scans.Load()
		await(&writes)
		if scans.Load() != before {
			t.Error("the index was read while an older processor ran")
		}
		w.wantOutput(newer, "status", false, "index "+index+" is declared, but processor")
		old.stop()
		await(&scans)
		old = w.start(older, node.Roles{Processor: true, Storage: true})
	}

	// The older program alone is also what remains when the index is dropped.
	current.stop()
	done.Store(true)
	load.Wait()
	front.stop()
	w.must(w.publish(older))
	_, err := txn.Do(t.Context(), w.start(older, node.Roles{Edge: true}), indexed.ShipmentDelete(indexed.ShipmentKey{WId: 1, Id: 0}))
	w.must(err)
}

// A release drops an index. Its standby leaves the index alone, and closes it when it takes over. Then the index is deleted,
// while the database still lacks some of its changes.
func TestDroppedIndexIsClosedByOwnerAndDeleted(t *testing.T) {
	const index = "shipment_by_customer"
	with, without := depotApplication(), depotApplication()
	without.Concerns[0].Indexes = slices.DeleteFunc(without.Concerns[0].Indexes, func(x rkcyimpl.Index) bool { return x.Name == index })
	w := newDepot(t, with)
	deleteIndex := func(name string) error { return w.commandTo(io.Discard, without, "platform", "delete-index", name) }
	w.start(with, node.AllRoles()).stop()
	front, active := w.start(with, node.Roles{Edge: true}), w.start(with, node.Roles{Processor: true})
	standby := w.start(without, node.Roles{Processor: true, Edge: true})
	var shipments int64
	create := func() {
		t.Helper()
		shipments++
		awaitActive(t, func() error {
			_, err := txn.Do(t.Context(), standby, indexed.ShipmentCreate(shipment(shipments, "ann")))
			return err
		})
	}
	for range 10 {
		create()
		time.Sleep(50 * time.Millisecond) // the standby looks at the index every 100 ms
		if got, err := list(t.Context(), front, "ann"); err != nil || int64(len(got)) != shipments {
			t.Fatalf("next to a standby that lacks the index, it lists %v, %v", got, err)
		}
	}
	w.wantError(deleteIndex(index), "it is in use")
	w.wantError(deleteIndex("shipment"), "this program has it")
	if err := deleteIndex("unknown"); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("the deletion of an unknown index: %v", err)
	}

	active.stop()
	create()
	// The edge that still has the index is no unfinished deployment. Status fails for want of a storage worker.
	w.wantOutput(without, "status", true, "no running processor has the index "+index)
	w.wantError(deleteIndex(index), "runs a release that has it")
	front.stop()
	w.exec("CREATE VIEW report AS TABLE rkcy_" + index)
	if err := deleteIndex(index); err == nil {
		t.Fatal("the index was deleted although a view needs its table")
	}
	w.must(w.publish(with)) // the way back is still open
	w.exec("DROP VIEW report")
	w.must(deleteIndex(index))
	w.must(deleteIndex(index))
	w.exec("DO $$ BEGIN ASSERT to_regclass('rkcy_" + index + "') IS NULL; END $$")
	w.must(w.publish(without))
	w.wantError(w.publish(with), "has been deleted")
	_, err := w.try(with, node.AllRoles())
	w.wantError(err, "has been deleted")

	s, err := registry.Read(t.Context(), w.log, w.file.Names())
	w.must(err)
	admin, err := kafka.NewAdmin(w.log)
	w.must(err)
	defer admin.Close()
	topicsNextYear := func() int {
		config := s.Current.GetConfig()
		w.must(maintenanceOf(standby.node, admin, topology.NewRouter(config)).
			DeleteRetired(t.Context(), config, config.GetStorageTargets(), time.Now().AddDate(1, 0, 0)))
		topics, err := admin.Topics(t.Context())
		w.must(err)
		maps.DeleteFunc(topics, func(topic string, _ int) bool { return !strings.HasPrefix(topic, w.file.Names().Prefix()+"."+index) })
		return len(topics)
	}
	if n := topicsNextYear(); n != 4 {
		t.Errorf("%d topics are left before the database has read them, want all 4", n)
	}
	storage := w.start(without, node.Roles{Storage: true})
	testkit.Until(t, "the topics are deleted", func() bool { return topicsNextYear() == 0 })
	storage.stop()
	standby.stop()
	standby = w.start(without, node.AllRoles())
	create()
	w.command(without, "db", "backup", t.TempDir()) // waits until the database has every transaction
	w.exec(fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT count(*) FROM shipment) = %d; END $$", shipments))
}

// The builder stops in the middle, rows on both sides of that point change, and another process completes the index.
func TestInterruptedBuildIsCompleted(t *testing.T) {
	if testing.Short() {
		t.Skip("indexes many rows")
	}
	const rows, last, index = 4000, "c1999", "shipment_by_customer"
	older := depotApplication()
	newer := depotApplication(fmt.Sprintf("INSERT INTO shipment SELECT 1, i, 'c' || i / 2 FROM generate_series(0, %d) AS i", rows-1))
	older.Concerns[0].Indexes, older.Migrations = nil, newer.Migrations
	w := newDepot(t, older)
	w.start(older, node.AllRoles()).stop()
	w.must(w.publish(newer))
	front := w.start(newer, node.Roles{Edge: true, Processor: true})
	builder := w.start(newer, node.Roles{Storage: true})
	w.awaitIndex(index, func(x *rkcyv1.IndexState) bool { return x.GetTotal() > 0 })
	builder.stop()
	w.awaitIndex(index, inPhase(rkcyv1.IndexState_PHASE_BUILDING))
	if got, err := list(t.Context(), front, "c0"); txn.CodeOf(err) != errcode.Unavailable {
		t.Fatalf("the incomplete index lists %v, %v", got, err)
	}
	for id, customer := range map[int64]string{0: last, rows - 1: "c0"} {
		_, err := txn.Do(t.Context(), front, indexed.ShipmentUpdate(shipment(id, customer), "customer"))
		w.must(err)
	}

	w.start(newer, node.Roles{Storage: true})
	w.awaitIndex(index, inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
	wantList(t, front, "c0", 1, rows-1)
	wantList(t, front, last, 0, rows-2)
	for c := int64(1); c < rows/2-1; c += 97 {
		wantList(t, front, fmt.Sprint("c", c), 2*c, 2*c+1)
	}
}

// withTicketIndexes returns a release in which the type of a ticket is unique, its tag orders an index, and its owner is
// the key of another ticket, together with the release before it.
func withTicketIndexes(statements ...string) (older, newer platform.Application) {
	statements = append(statements, pg.Schema(storageapi.UniqueMapping("ticket_type", nil)),
		pg.Schema(storageapi.ListMapping("ticket_by_tag", nil)))
	older, newer = depotApplication(statements...), depotApplication(statements...)
	older.Concerns[1].Indexes = nil
	ticket := func(m proto.Message) *indexed.Ticket { return m.(*indexed.Ticket) }
	owner := func(m proto.Message) string { return ticket(m).GetOwner() }
	c := &newer.Concerns[1]
	c.Unique = []rkcyimpl.Unique{{Field: "type", Index: "ticket_type", Value: func(m proto.Message) string { return ticket(m).GetType() }}}
	c.Indexes = []rkcyimpl.Index{
		{
			Name: "ticket_by_tag", Value: func(proto.Message) string { return "all" },
			Order: func(m proto.Message) []byte { return ticket(m).GetTag() },
		},
		{Name: "ticket_by_owner", Value: owner},
	}
	c.References = []rkcyimpl.Reference{{Concern: indexed.TicketConcern, Key: owner, Index: "ticket_by_owner"}}
	return older, newer
}

// Builds that fail affect neither writes nor the way back, and the dry run predicts them. They succeed once the rows are
// corrected. Only the active unique field then closes the way back.
func TestFailedBuildAffectsOnlyItsIndex(t *testing.T) {
	older, newer := withTicketIndexes()
	w := newDepot(t, older)
	p := w.start(older, node.AllRoles())
	put := func(ticket *indexed.Ticket) (err error) {
		awaitActive(t, func() error {
			if _, err = txn.Do(t.Context(), p, indexed.TicketUpsert(ticket, txn.AllFields)); txn.CodeOf(err) == errcode.Unavailable {
				return err
			}
			return nil
		})
		return err
	}
	long := []byte(strings.Repeat("x", 2000))
	for _, ticket := range []*indexed.Ticket{
		{Id: "a", Type: "bug"}, {Id: "b", Type: "bug", Owner: new("nobody")}, {Id: "c", Type: "task", Tag: long},
	} {
		w.must(put(ticket))
	}
	w.command(older, "db", "backup", t.TempDir()) // waits until the database has every transaction
	const duplicate, tooLong = `rows "a" and "b" have the same value`, `"c": its sort key has 2000 bytes`
	w.exec("ALTER TABLE ticket RENAME COLUMN size TO later") // as before the release's migration
	w.wantOutput(newer, "platform update --dry-run", true, "no way back: ",
		"violation: table ticket: type must be unique", tooLong, `refers to ticket "nobody"`)
	w.exec("ALTER TABLE ticket RENAME COLUMN later TO size")

	w.must(w.publish(newer))
	p.stop()
	p = w.start(newer, node.AllRoles())
	w.awaitIndex("ticket_type", hasFailed)
	w.awaitIndex("ticket_by_tag", hasFailed)
	starting, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w.must(p.node.AwaitIndexes(starting)) // a failed build must not hold up a start
	w.awaitIndex("ticket_by_owner", inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
	w.wantOutput(newer, "status", true, "error: index ticket_type cannot be built", duplicate, tooLong)
	scan := indextree.Scan("ticket_by_tag", "all", &rkcyv1.IndexScan{Limit: 10})
	if _, err := txn.Do(t.Context(), p, scan); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a scan of the failed index: %v", err)
	}
	w.must(put(&indexed.Ticket{Id: "c", Type: "task", Tag: append(long, 'y')}))
	w.must(put(&indexed.Ticket{Id: "d", Type: "idea"}))
	if err := put(&indexed.Ticket{Id: "e", Tag: long}); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("another sort key that is too long: %v", err)
	}

	// The older program leaves stale entries of d behind.
	p.stop()
	p = w.start(older, node.AllRoles())
	w.must(put(&indexed.Ticket{Id: "d", Type: "wish", Tag: []byte("z")}))
	w.wantOutput(older, "status", false)
	p.stop()
	p = w.start(newer, node.AllRoles())
	w.awaitIndex("ticket_type", hasFailed)
	w.must(put(&indexed.Ticket{Id: "b", Type: "idea"}))
	w.must(put(&indexed.Ticket{Id: "c", Type: "task", Tag: []byte("x")}))
	w.awaitIndex("ticket_type", inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
	awaitActive(t, func() error {
		got, err := txn.Do(t.Context(), p, scan)
		if err == nil && !slices.Equal(got.GetKeys(), []string{"a", "b", "c", "d"}) {
			t.Errorf("the index lists %v", got.GetKeys())
		}
		return err
	})
	for _, taken := range []string{"bug", "idea", "task", "wish"} {
		if err := put(&indexed.Ticket{Id: "e", Type: taken}); txn.CodeOf(err) != errcode.AlreadyExists {
			t.Errorf("a second %s: %v", taken, err)
		}
	}
	_, err := w.try(older, node.AllRoles())
	w.wantError(err, "no way back")
	w.wantError(w.publish(older), "no way back")
}

// A new log starts with active indexes, so a recovery must not keep the entries of one that was closed, or that the old
// log did not have.
func TestRecoveryRebuildsClosedIndex(t *testing.T) {
	newer, older := depotApplication("INSERT INTO shipment VALUES (1, 1, 'ann'), (1, 2, 'ann')"), depotApplication()
	older.Concerns[0].Indexes, older.Migrations = nil, newer.Migrations
	w := newDepot(t, newer)
	replaceLog := func(app platform.Application) {
		w.command(app, "log", "recover", "--yes", "--accept-loss", "--reason", "test")
	}
	w.start(newer, node.AllRoles()).stop()
	for i, customer := range []string{"bob", "eve"} {
		if i > 0 {
			replaceLog(older)
		}
		p := w.start(older, node.AllRoles())
		awaitActive(t, func() error {
			_, err := txn.Do(t.Context(), p, indexed.ShipmentUpdate(shipment(1, customer), "customer"))
			return err
		})
		w.command(older, "db", "backup", t.TempDir()) // waits until the database has every transaction
		p.stop()
		replaceLog(newer)
		p = w.start(newer, node.AllRoles())
		wantList(t, p, "ann", 2)
		wantList(t, p, customer, 1)
		p.stop()
	}
}

// An index that is published as an ordinary Concern has no phase, so nothing may rely on it until it has been declared
// and built.
func TestIndexMustBePublishedAsIndex(t *testing.T) {
	older, newer := withTicketIndexes()
	newer.Concerns[1].Indexes, newer.Concerns[1].References = nil, nil
	w := newDepot(t, older, partitioned("shipment", 2), partitioned("ticket", 1), partitioned("ticket_type", 1))
	_, err := w.try(newer, node.AllRoles())
	w.wantError(err, "was not published as an index of ticket")
	w.must(w.publish(newer))
	s, err := registry.Read(t.Context(), w.log, w.file.Names())
	w.must(err)
	if x := s.Index("ticket_type"); x == nil || x.GetPhase() != rkcyv1.IndexState_PHASE_DECLARED {
		t.Errorf("the index is %v; want it declared", x)
	}
}

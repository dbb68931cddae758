package indexes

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
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// awaitIndex waits until the state of an index satisfies a condition.
func awaitIndex(w *nodetest.Platform, name string, is func(*rkcyv1.IndexState) bool) {
	w.T.Helper()
	testkit.Eventually(w.T, "the state of "+name, func() error {
		s, err := registry.Read(w.T.Context(), w.Kafka, w.File.Names())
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
	w.ActivateAll(older)
	old := w.Start(older, node.Roles{Processor: true, Storage: true})
	w.Must(w.Publish(newer))
	front := w.Start(newer, node.Roles{Edge: true, Storage: true})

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

	current := w.Start(newer, node.Roles{Processor: true})
	for range 2 {
		awaitIndex(w, index, inPhase(rkcyv1.IndexState_PHASE_DECLARED))
		await(&writes)
		before := scans.Load()
		await(&writes)
		if scans.Load() != before {
			t.Error("the index was read while an older processor ran")
		}
		w.WantOutput(newer, "status", false, "index "+index+" is declared, but processor")
		old.Stop()
		await(&scans)
		old = w.Start(older, node.Roles{Processor: true, Storage: true})
	}

	// The older program alone is also what remains when the index is dropped.
	current.Stop()
	done.Store(true)
	load.Wait()
	front.Stop()
	w.Must(w.Publish(older))
	_, err := txn.Do(t.Context(), w.Start(older, node.Roles{Edge: true}), indexed.ShipmentDelete(indexed.ShipmentKey{WId: 1, Id: 0}))
	w.Must(err)
}

// A release drops an index. Its standby leaves the index alone, and closes it when it takes over. Then the index is deleted,
// while the database still lacks some of its changes.
func TestDroppedIndexIsClosedByOwnerAndDeleted(t *testing.T) {
	const index = "shipment_by_customer"
	with, without := depotApplication(), depotApplication()
	without.Concerns[0].Indexes = slices.DeleteFunc(without.Concerns[0].Indexes, func(x rkcyimpl.Index) bool { return x.Name == index })
	w := newDepot(t, with)
	deleteIndex := func(name string) error { return w.CommandTo(io.Discard, without, "platform", "delete-index", name) }
	w.Start(with, node.AllRoles()).Stop()
	front, active := w.Start(with, node.Roles{Edge: true}), w.Start(with, node.Roles{Processor: true})
	standby := w.Start(without, node.Roles{Processor: true, Edge: true})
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
	w.WantError(deleteIndex(index), "it is in use")
	w.WantError(deleteIndex("shipment"), "this program has it")
	if err := deleteIndex("unknown"); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("the deletion of an unknown index: %v", err)
	}

	active.Stop()
	create()
	// The edge that still has the index is no unfinished deployment. Status fails for want of a storage worker.
	w.WantOutput(without, "status", true, "no running processor has the index "+index)
	w.WantError(deleteIndex(index), "runs a release that has it")
	front.Stop()
	w.Exec("CREATE VIEW report AS TABLE rkcy_" + index)
	if err := deleteIndex(index); err == nil {
		t.Fatal("the index was deleted although a view needs its table")
	}
	w.Must(w.Publish(with)) // the way back is still open
	w.Exec("DROP VIEW report")
	w.Must(deleteIndex(index))
	w.Must(deleteIndex(index))
	w.Exec("DO $$ BEGIN ASSERT to_regclass('rkcy_" + index + "') IS NULL; END $$")
	w.Must(w.Publish(without))
	w.WantError(w.Publish(with), "has been deleted")
	_, err := w.TryStart(with, node.AllRoles())
	w.WantError(err, "has been deleted")

	s, err := registry.Read(t.Context(), w.Kafka, w.File.Names())
	w.Must(err)
	admin, err := kafka.NewAdmin(w.Kafka)
	w.Must(err)
	defer admin.Close()
	topicsNextYear := func() int {
		config := s.Current.GetConfig()
		w.Must(nodetest.MaintenanceOf(standby.Node, admin, topology.NewRouter(config)).
			DeleteRetired(t.Context(), config, config.GetStorageTargets(), time.Now().AddDate(1, 0, 0)))
		topics, err := admin.Topics(t.Context())
		w.Must(err)
		maps.DeleteFunc(topics, func(topic string, _ int) bool { return !strings.HasPrefix(topic, w.File.Names().Prefix()+"."+index) })
		return len(topics)
	}
	if n := topicsNextYear(); n != 4 {
		t.Errorf("%d topics are left before the database has read them, want all 4", n)
	}
	storage := w.Start(without, node.Roles{Storage: true})
	testkit.Until(t, "the topics are deleted", func() bool { return topicsNextYear() == 0 })
	storage.Stop()
	standby.Stop()
	standby = w.Start(without, node.AllRoles())
	create()
	w.Command(without, "db", "backup", t.TempDir()) // waits until the database has every transaction
	w.Exec(fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT count(*) FROM shipment) = %d; END $$", shipments))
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
	w.Start(older, node.AllRoles()).Stop()
	w.Must(w.Publish(newer))
	front := w.Start(newer, node.Roles{Edge: true, Processor: true})
	builder := w.Start(newer, node.Roles{Storage: true})
	awaitIndex(w, index, func(x *rkcyv1.IndexState) bool { return x.GetTotal() > 0 })
	builder.Stop()
	awaitIndex(w, index, inPhase(rkcyv1.IndexState_PHASE_BUILDING))
	if got, err := list(t.Context(), front, "c0"); txn.CodeOf(err) != errcode.Unavailable {
		t.Fatalf("the incomplete index lists %v, %v", got, err)
	}
	for id, customer := range map[int64]string{0: last, rows - 1: "c0"} {
		_, err := txn.Do(t.Context(), front, indexed.ShipmentUpdate(shipment(id, customer), "customer"))
		w.Must(err)
	}

	w.Start(newer, node.Roles{Storage: true})
	awaitIndex(w, index, inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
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
	p := w.Start(older, node.AllRoles())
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
		w.Must(put(ticket))
	}
	w.Command(older, "db", "backup", t.TempDir()) // waits until the database has every transaction
	const duplicate, tooLong = `rows "a" and "b" have the same value`, `"c": its sort key has 2000 bytes`
	w.Exec("ALTER TABLE ticket RENAME COLUMN size TO later") // as before the release's migration
	w.WantOutput(newer, "platform update --dry-run", true, "no way back: ",
		"violation: table ticket: type must be unique", tooLong, `refers to ticket "nobody"`)
	w.Exec("ALTER TABLE ticket RENAME COLUMN later TO size")

	w.Must(w.Publish(newer))
	p.Stop()
	p = w.Start(newer, node.AllRoles())
	awaitIndex(w, "ticket_type", hasFailed)
	awaitIndex(w, "ticket_by_tag", hasFailed)
	starting, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w.Must(p.Node.AwaitIndexes(starting)) // a failed build must not hold up a start
	awaitIndex(w, "ticket_by_owner", inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
	w.WantOutput(newer, "status", true, "error: index ticket_type cannot be built", duplicate, tooLong)
	scan := indextree.Scan("ticket_by_tag", "all", &rkcyv1.IndexScan{Limit: 10})
	if _, err := txn.Do(t.Context(), p, scan); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a scan of the failed index: %v", err)
	}
	w.Must(put(&indexed.Ticket{Id: "c", Type: "task", Tag: append(long, 'y')}))
	w.Must(put(&indexed.Ticket{Id: "d", Type: "idea"}))
	if err := put(&indexed.Ticket{Id: "e", Tag: long}); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("another sort key that is too long: %v", err)
	}

	// The older program leaves stale entries of d behind.
	p.Stop()
	p = w.Start(older, node.AllRoles())
	w.Must(put(&indexed.Ticket{Id: "d", Type: "wish", Tag: []byte("z")}))
	w.WantOutput(older, "status", false)
	p.Stop()
	p = w.Start(newer, node.AllRoles())
	awaitIndex(w, "ticket_type", hasFailed)
	w.Must(put(&indexed.Ticket{Id: "b", Type: "idea"}))
	w.Must(put(&indexed.Ticket{Id: "c", Type: "task", Tag: []byte("x")}))
	awaitIndex(w, "ticket_type", inPhase(rkcyv1.IndexState_PHASE_ACTIVE))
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
	_, err := w.TryStart(older, node.AllRoles())
	w.WantError(err, "no way back")
	w.WantError(w.Publish(older), "no way back")
}

// A new log starts with active indexes, so a recovery must not keep the entries of one that was closed, or that the old
// log did not have.
func TestRecoveryRebuildsClosedIndex(t *testing.T) {
	newer, older := depotApplication("INSERT INTO shipment VALUES (1, 1, 'ann'), (1, 2, 'ann')"), depotApplication()
	older.Concerns[0].Indexes, older.Migrations = nil, newer.Migrations
	w := newDepot(t, newer)
	replaceLog := func(app platform.Application) {
		w.Command(app, "log", "recover", "--yes", "--accept-loss", "--reason", "test")
	}
	w.Start(newer, node.AllRoles()).Stop()
	for i, customer := range []string{"bob", "eve"} {
		if i > 0 {
			replaceLog(older)
		}
		p := w.Start(older, node.AllRoles())
		awaitActive(t, func() error {
			_, err := txn.Do(t.Context(), p, indexed.ShipmentUpdate(shipment(1, customer), "customer"))
			return err
		})
		w.Command(older, "db", "backup", t.TempDir()) // waits until the database has every transaction
		p.Stop()
		replaceLog(newer)
		p = w.Start(newer, node.AllRoles())
		wantList(t, p, "ann", 2)
		wantList(t, p, customer, 1)
		p.Stop()
	}
}

// An index that is published as an ordinary Concern has no phase, so nothing may rely on it until it has been declared
// and built.
func TestIndexMustBePublishedAsIndex(t *testing.T) {
	older, newer := withTicketIndexes()
	newer.Concerns[1].Indexes, newer.Concerns[1].References = nil, nil
	w := nodetest.NewPlatform(t, older,
		nodetest.Partitioned("shipment", 2), nodetest.Partitioned("ticket", 1), nodetest.Partitioned("ticket_type", 1))
	_, err := w.TryStart(newer, node.AllRoles())
	w.WantError(err, "was not published as an index of ticket")
	w.Must(w.Publish(newer))
	s, err := registry.Read(t.Context(), w.Kafka, w.File.Names())
	w.Must(err)
	if x := s.Index("ticket_type"); x == nil || x.GetPhase() != rkcyv1.IndexState_PHASE_DECLARED {
		t.Errorf("the index is %v; want it declared", x)
	}
}

package isolation_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/rpg/store"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// registers are characters whose names are the values of registers, and which are read from the
// database.
type registers struct {
	*platformtest.Platform
	recorder *isolation.Recorder
	keys     []isolation.Object
	// last is the newest value, first the last one that was there before the recorder.
	last  atomic.Int64
	first int64
}

func newRegisters(t *testing.T) *registers {
	t.Helper()
	r := &registers{recorder: isolation.NewRecorder(), Platform: platformtest.Start(t, platformtest.Config{
		Application: platform.Application{
			Name: "registers", Migrations: db.Migrations(), Concerns: []platform.Concern{
				{Definition: rpgv1.NewPlayer(logic.Player{}), Mapping: rpgv1.PlayerMapping()},
				{Definition: rpgv1.NewCharacter(logic.Character{}), Mapping: store.CharacterMapping()},
			},
		},
		DSN: platformtest.Database(t), Processors: 2,
	})}
	for i := range 6 {
		r.keys = append(r.keys, isolation.Object{Concern: rpgv1.CharacterConcern, Key: fmt.Sprint("c", i)})
		if _, err := txn.Do(t.Context(), r, rpgv1.CharacterCreate(&rpgv1.Character{Id: r.keys[i].Key, PlayerId: "anna", Fullname: "0"})); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// begin forgets what was recorded, and gives each register a value that is known.
func (r *registers) begin(t *testing.T) {
	t.Helper()
	r.recorder, r.first = isolation.NewRecorder(), r.last.Load()
	for _, k := range r.keys {
		if _, err := r.write(t.Context(), len(r.keys), k); err != nil {
			t.Fatal(err)
		}
	}
}

// write reads some registers and puts new values into them, in one transaction.
func (r *registers) write(ctx context.Context, client int, keys ...isolation.Object) (string, error) {
	b := txn.New()
	var steps []isolation.Step
	var before []*txn.Handle[*rpgv1.Character]
	for _, k := range keys {
		value := r.last.Add(1)
		steps = append(steps, isolation.Step{Verb: isolation.ReadRegister, Object: k}, isolation.Step{Verb: isolation.Write, Object: k, Value: value})
		before = append(before, txn.Add(b, rpgv1.CharacterRead(k.Key)))
		txn.Add(b, rpgv1.CharacterUpdate(&rpgv1.Character{Id: k.Key, Fullname: strconv.FormatInt(value, 10)}, "fullname"))
	}
	op := r.recorder.Begin(client, steps...)
	result, err := r.Run(ctx, b)
	if err != nil {
		return "", err
	}
	var seen [][]int64
	for _, h := range before {
		c, err := h.Result(result)
		if err != nil {
			return "", err
		}
		seen = append(seen, r.value(c.GetFullname()))
	}
	op.End(isolation.OK, seen...)
	return result.ID.String(), nil
}

// value is that of a register, none if it is from before the test.
func (r *registers) value(name string) []int64 {
	n, err := strconv.ParseInt(name, 10, 64)
	if err != nil || n <= r.first {
		return nil
	}
	return []int64{n}
}

// list reads registers as a list shows them: each for itself.
func (r *registers) list(ctx context.Context, client int, in *edgev1.ListRequest, keys ...isolation.Object) error {
	var ops []*isolation.Pending
	for _, k := range keys {
		ops = append(ops, r.recorder.Begin(client, isolation.Step{Verb: isolation.ReadRegister, Object: k}))
	}
	in.Concern = rpgv1.CharacterConcern
	page, err := edgev1.NewReadServiceClient(r.Conn()).List(ctx, in)
	if err != nil {
		return err
	}
	found := map[string][]int64{}
	for _, i := range page.GetInstances() {
		c := &rpgv1.Character{}
		if err := i.GetInstance().UnmarshalTo(c); err != nil {
			return err
		}
		found[i.GetKey()] = r.value(c.GetFullname())
	}
	for i, k := range keys {
		ops[i].End(isolation.OK, found[k.Key])
	}
	return nil
}

// query reads all registers with one query of its own.
func (r *registers) query(ctx context.Context, client int, seen storage.Seen) error {
	steps := make([]isolation.Step, len(r.keys))
	for i, k := range r.keys {
		steps[i] = isolation.Step{Verb: isolation.ReadRegister, Object: k}
	}
	op := r.recorder.Begin(client, steps...)
	values := make([][]int64, len(r.keys))
	err := postgres.ReaderOf(r).Read(ctx, seen, func(tx postgres.Tx) error {
		for i, k := range r.keys {
			var name string
			if err := tx.QueryRow(ctx, "SELECT fullname FROM character WHERE id = $1", k.Key).Scan(&name); err != nil {
				return err
			}
			values[i] = r.value(name)
		}
		return nil
	})
	if err == nil {
		op.End(isolation.OK, values...)
	}
	return err
}

// load lets clients work for a while, each with a source of chance.
func load(t *testing.T, clients int, work func(ctx context.Context, client int, rng *rand.Rand) error) {
	t.Helper()
	t.Logf("-seed=%d", *seed)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for i := range clients {
		g.Go(func() error {
			rng := rand.New(rand.NewPCG(*seed, uint64(i))) //nolint:gosec // to be repeatable
			for range 40 {
				if err := work(ctx, i, rng); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
}

// Lists have what their caller was told of, and with consistency LINEARIZABLE what anybody was.
func TestLists(t *testing.T) {
	r := newRegisters(t)
	check := func() isolation.Linear {
		r.begin(t)
		load(t, 6, func(ctx context.Context, client int, rng *rand.Rand) error {
			own := r.keys[client]
			id, err := r.write(ctx, client, own) // of which nobody else writes
			if err != nil {
				return err
			}
			if rng.IntN(3) > 0 {
				return r.list(ctx, client, &edgev1.ListRequest{After: []string{id}, OrderBy: "fullname desc"}, own)
			}
			return r.list(ctx, client, &edgev1.ListRequest{Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE}, r.keys...)
		})
		return isolation.Linearizable(r.recorder.History(), 20*time.Second)
	}
	if l := check(); !l.Valid() || len(l.Undecided) > 0 {
		t.Error(l)
	}
	failpoint.Disable(failpoint.ListSession)
	defer failpoint.Reset()
	if l := check(); l.Valid() {
		t.Error("nothing waits for the database, and no list is stale")
	}
}

// A snapshot fits between transactions: it has all of one or nothing, and nothing without what that
// depends on.
func TestSnapshots(t *testing.T) {
	r := newRegisters(t)
	check := func(seen storage.Seen) *isolation.Report {
		r.begin(t)
		load(t, 6, func(ctx context.Context, client int, rng *rand.Rand) error {
			if client < 2 {
				return r.query(ctx, client, seen)
			}
			some := rng.Perm(len(r.keys))[:2]
			_, err := r.write(ctx, client, r.keys[some[0]], r.keys[some[1]])
			return err
		})
		report, err := isolation.Check(r.recorder.History())
		if err != nil {
			t.Fatal(err)
		}
		return report
	}
	if report := check(storage.Snapshot); !report.Valid() {
		t.Error(report)
	}
	if report := check(storage.Answered); report.Valid() {
		t.Error("the rows alone are a snapshot, so this proves nothing")
	}
	failpoint.Disable(failpoint.SnapshotTail)
	defer failpoint.Reset()
	if report := check(storage.Snapshot); report.Valid() {
		t.Error("snapshots lack what the database does, and nothing is missed")
	}
}

// Transactions on what a query has found lose no update.
func TestChoices(t *testing.T) {
	r := newRegisters(t)
	check := func(unchanged bool) *isolation.Report {
		r.begin(t)
		load(t, 4, func(ctx context.Context, client int, _ *rand.Rand) error {
			if r.recorder.Succeeded() > 100 {
				return nil
			}
			var op *isolation.Pending
			var before []int64
			_, err := postgres.Choose(ctx, r, func(tx postgres.Tx) (*txn.Builder, error) {
				if op != nil {
					op.End(isolation.Failed)
				}
				var key, name string
				var version uint64
				if err := tx.QueryRow(ctx, "SELECT id, fullname, rkcy_version FROM character ORDER BY fullname::bigint LIMIT 1").Scan(&key, &name, &version); err != nil {
					return nil, err
				}
				before = r.value(name)
				at, value := isolation.Object{Concern: rpgv1.CharacterConcern, Key: key}, r.last.Add(1)
				op = r.recorder.Begin(client, isolation.Step{Verb: isolation.ReadRegister, Object: at}, isolation.Step{Verb: isolation.Write, Object: at, Value: value})
				b := txn.New()
				step := txn.Add(b, rpgv1.CharacterUpdate(&rpgv1.Character{Id: key, Fullname: strconv.FormatInt(value, 10)}, "fullname"))
				if unchanged {
					txn.Unchanged(b, step, version)
				}
				return b, nil
			})
			if err == nil {
				op.End(isolation.OK, before)
			}
			return err
		})
		report, err := isolation.Check(r.recorder.History())
		if err != nil {
			t.Fatal(err)
		}
		return report
	}
	if report := check(true); !report.Valid() || report.OK < 50 {
		t.Error(report)
	}
	if report := check(false); report.Valid() {
		t.Error("nothing looks whether a choice is still right, and no update is lost")
	}
}

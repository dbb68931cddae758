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
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// registers uses characters as registers: a character's name is the register's value. Writes go
// through the platform, and reads go to the database.
type registers struct {
	*platformtest.Platform
	recorder *isolation.Recorder
	keys     []isolation.Object
	// r.last is the most recent value written to any register. r.first is the value that r.last had
	// when the current history began.
	last  atomic.Int64
	first int64
}

func newRegisters(t *testing.T) *registers {
	t.Helper()
	r := &registers{recorder: isolation.NewRecorder(), Platform: platformtest.Start(t, platformtest.Config{
		Application: platform.Application{
			Name: "registers", Migrations: db.Migrations(), Concerns: []platform.Concern{
				rpgv1.NewPlayer(logic.Player{}),
				rpgv1.NewCharacter(logic.Character{}),
			},
		},
		// The clients do not retry, and authentication can take seconds under the race detector.
		DSN: platformtest.Database(t), Processors: 2, ActiveProcessors: 2,
	})}
	if _, err := txn.Do(t.Context(), r, rpgv1.PlayerCreate(&rpgv1.Player{Id: "anna", Username: "anna"})); err != nil {
		t.Fatal(err)
	}
	for i := range 6 {
		r.keys = append(r.keys, isolation.Object{Concern: rpgv1.CharacterConcern, Key: fmt.Sprint("c", i)})
		if _, err := txn.Do(t.Context(), r, rpgv1.CharacterCreate(&rpgv1.Character{
			Id: r.keys[i].Key, PlayerId: "anna", Fullname: "0",
		})); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// begin starts a new history and writes a fresh value to each register.
func (r *registers) begin(t *testing.T) {
	t.Helper()
	r.recorder, r.first = isolation.NewRecorder(), r.last.Load()
	for _, k := range r.keys {
		if _, err := r.write(t.Context(), len(r.keys), k); err != nil {
			t.Fatal(err)
		}
	}
}

// write reads and overwrites the given registers in one transaction, and returns its id.
func (r *registers) write(ctx context.Context, client int, keys ...isolation.Object) (string, error) {
	var steps []isolation.Step
	var calls []txn.Step
	for _, k := range keys {
		value := r.last.Add(1)
		steps = append(steps, isolation.Step{Verb: isolation.ReadRegister, Object: k},
			isolation.Step{Verb: isolation.Write, Object: k, Value: value})
		calls = append(calls, rpgv1.CharacterRead(k.Key).Step, rename(k.Key, value).Step)
	}
	op := r.recorder.Begin(client, steps...)
	list := txnfunc.List(calls...)
	result, err := r.Run(ctx, list.Step)
	if err != nil {
		return "", err
	}
	results, err := list.Result(result)
	if err != nil {
		return "", err
	}
	var seen [][]int64
	for i := range keys {
		c := &rpgv1.Character{}
		if err := proto.Unmarshal(results.GetResults()[2*i].GetValue(), c); err != nil {
			return "", err
		}
		seen = append(seen, r.value(c.GetFullname()))
	}
	op.End(isolation.OK, seen...)
	return result.ID.String(), nil
}

// rename returns the step that writes a value to a register.
func rename(key string, value int64) txn.TypedStep[*rpgv1.Character] {
	return rpgv1.CharacterUpdate(&rpgv1.Character{Id: key, Fullname: strconv.FormatInt(value, 10)}, "fullname")
}

// value converts a character's name to a register value. It returns nil if the value predates the
// current history.
func (r *registers) value(name string) []int64 {
	n, err := strconv.ParseInt(name, 10, 64)
	if err != nil || n <= r.first {
		return nil
	}
	return []int64{n}
}

// list reads registers with a List request. A list is not a snapshot, so each register is recorded
// as a separate operation.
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

// query reads all registers in one database transaction.
func (r *registers) query(ctx context.Context, client int, seen storage.Consistency) error {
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

// load calls work 40 times in each of several concurrent clients. Each client has its own random
// number generator.
func load(t *testing.T, clients int, work func(ctx context.Context, client int, rng *rand.Rand) error) {
	t.Helper()
	t.Logf("-seed=%d", *seed)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // for all rounds, which are slow with the race detector
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for i := range clients {
		g.Go(func() error {
			rng := rand.New(rand.NewPCG(*seed, uint64(i)))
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

// A list reflects its caller's acknowledged writes. With LINEARIZABLE consistency, it reflects
// those of all callers.
func TestLists(t *testing.T) {
	r := newRegisters(t)
	check := func() isolation.Linear {
		r.begin(t)
		load(t, 6, func(ctx context.Context, client int, rng *rand.Rand) error {
			own := r.keys[client]
			id, err := r.write(ctx, client, own) // only this client writes it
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
	if testing.Short() {
		return
	}
	failpointtest.Disable(failpoint.ListSession)
	defer failpointtest.Reset()
	if l := check(); l.Valid() {
		t.Error("negative control: no stale list was found with waiting disabled")
	}
}

// A query is serializable with transactions: it sees each transaction completely or not at all,
// together with the transactions that it depends on.
func TestSnapshots(t *testing.T) {
	r := newRegisters(t)
	check := func(seen storage.Consistency) *isolation.Report {
		r.begin(t)
		var queries atomic.Int64
		load(t, 6, func(ctx context.Context, client int, rng *rand.Rand) error {
			var err error
			for err == nil && queries.Load() < 20 { // queries are slower than writes, and all must overlap with them
				if client < 2 {
					err = r.query(ctx, client, seen)
					queries.Add(1)
				} else {
					some := rng.Perm(len(r.keys))[:2]
					_, err = r.write(ctx, client, r.keys[some[0]], r.keys[some[1]])
				}
			}
			return err
		})
		report, err := isolation.Check(r.recorder.History())
		if err != nil {
			t.Fatal(err)
		}
		return report
	}
	for _, seen := range []storage.Consistency{storage.Snapshot, storage.Acknowledged} {
		if report := check(seen); !report.Valid() {
			t.Errorf("consistency %d: %v", seen, report)
		}
	}
	if testing.Short() {
		return
	}
	failpointtest.Disable(failpoint.ConsistentCuts)
	defer failpointtest.Reset()
	for range 10 { // a cut divides a transaction only if the processors report at different times
		if !check(storage.Snapshot).Valid() {
			return
		}
	}
	t.Error("negative control: no anomaly was found in a database that applies incomplete cut numbers")
}

// A transaction that requires the version that a query returned does not overwrite concurrent updates.
func TestVersionFromQueryLosesNoUpdates(t *testing.T) {
	r := newRegisters(t)
	check := func(unchanged bool) *isolation.Report {
		r.begin(t)
		update := func(ctx context.Context, client int) error {
			var key, name string
			var version uint64
			err := postgres.ReaderOf(r).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
				return tx.QueryRow(ctx, "SELECT id, fullname, rkcy_version FROM character ORDER BY fullname::bigint LIMIT 1").
					Scan(&key, &name, &version)
			})
			if err != nil {
				return err
			}
			at, value := isolation.Object{Concern: rpgv1.CharacterConcern, Key: key}, r.last.Add(1)
			op := r.recorder.Begin(client, isolation.Step{Verb: isolation.ReadRegister, Object: at},
				isolation.Step{Verb: isolation.Write, Object: at, Value: value})
			step := rename(key, value)
			if unchanged {
				step = step.Require(&txn.Precondition{Versions: []uint64{version}})
			}
			if _, err = txn.Do(ctx, r, step); txn.CodeOf(err) == errcode.FailedPrecondition {
				op.End(isolation.Failed)
				return nil
			} else if err == nil {
				op.End(isolation.OK, r.value(name))
			}
			return err
		}
		load(t, 4, func(ctx context.Context, client int, _ *rand.Rand) (err error) {
			for err == nil && r.recorder.Succeeded() <= 60 {
				err = update(ctx, client)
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
	if testing.Short() {
		return
	}
	if report := check(false); report.Valid() {
		t.Error("negative control: no lost update was found without the version check")
	}
}

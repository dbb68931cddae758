package cli_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// noOp returns a function that takes an I, and does nothing.
func noOp[I proto.Message](name string) txn.Function {
	return txn.NewFunction(name, func(txn.Tx, I) (*rkcyv1.Empty, error) { return &rkcyv1.Empty{}, nil })
}

func invoke(f txn.Function, in proto.Message) txn.TypedStep[*rkcyv1.Empty] {
	return txn.Invoke[*rkcyv1.Empty](f, in)
}

// A release must be able to run the calls that are pending, however they have been stored.
func TestReleaseMustFitPendingCalls(t *testing.T) {
	t.Parallel()
	// The first field of a Wait is a number, and that of an Owner a string.
	pay, idle, step, undo := noOp[*rkcyv1.Wait]("pay"), noOp[*rkcyv1.Wait]("idle"), noOp[*rkcyv1.Wait]("step"), noOp[*rkcyv1.Wait]("undo")
	later, amount := time.Now().Add(time.Hour), &rkcyv1.Wait{DurationMs: 999}
	nap := txn.NewSaga("nap", func(s txn.Saga, in *rkcyv1.Wait) (*rkcyv1.Empty, error) {
		if _, err := txn.Call(s, invoke(step, in).CompensatedBy("undo")).Get(); err != nil {
			return nil, err
		}
		return &rkcyv1.Empty{}, s.Sleep(time.Hour)
	})
	plan := txn.NewFunction("plan", func(tx txn.Tx, in *rkcyv1.Wait) (*rkcyv1.Empty, error) {
		txn.Call(tx, txn.ScheduleCall("player", "p", "pay", invoke(pay, in).At(later)))
		txn.Call(tx, txn.ScheduleCall("player", "p", "nap", invoke(nap, in).At(later)))
		txn.Call(tx, txn.ScheduleCall("player", "p", "fund", rpgv1.CharacterFund("c", &rpgv1.Funds{}).At(later)))
		return &rkcyv1.Empty{}, nil
	})
	release := func(functions ...txn.Function) node.Application {
		a := clumsyApp()
		a.Functions = functions
		return a
	}
	s, first := newServers(t), release(pay, idle, step, undo, nap, plan)
	run := func(a node.Application, command string, ok bool, want ...string) error {
		var out bytes.Buffer
		root := cli.New(a)
		root.SetArgs(append(strings.Fields(command), "-f", s.file))
		root.SetOut(&out)
		root.SetErr(&out)
		err := root.ExecuteContext(t.Context())
		text := fmt.Sprint(&out, err)
		if (err == nil) != ok || slices.ContainsFunc(want, func(w string) bool { return !strings.Contains(text, w) }) {
			return fmt.Errorf("%s: want success %v and %q, got:\n%s", command, ok, want, text)
		}
		return nil
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const dryRun, start = "platform update --dry-run", "run --set edge.http=127.0.0.1:0 --set edge.grpc=127.0.0.1:0"
	must(run(first, "db migrate", true))
	must(run(first, "platform update", true))
	_, stop := s.nodeOf(t, first, node.AllRoles())
	s.submit(t, patience, invoke(plan, amount).Step)
	s.submit(t, patience, invoke(nap, amount).Step)
	s.submit(t, patience, invoke(pay, amount).At(later).Step)

	renamed := release(noOp[*rkcyv1.Wait]("charge"), noOp[*rkcyv1.Wait]("nap"))
	renamed.Concerns[1].Commands = slices.DeleteFunc(renamed.Concerns[1].Commands,
		func(c rkcyimpl.Command) bool { return c.Name == "Fund" })
	testkit.Eventually(t, "the database has the calls", func() error {
		return run(renamed, dryRun, false, "lacks function pay, which has 2 pending calls", "lacks saga nap, which has 2 pending calls",
			"lacks function step, which has 1 pending call", "lacks function undo, which has 1 pending call",
			"lacks command character.Fund, which has 1 pending call")
	})
	stop()
	// A rollback lacks functions too, so these only warn.
	const warning = "warning: this program lacks function pay, which has 2 pending calls"
	must(run(renamed, "db migrate", true, warning))
	must(run(renamed, "platform update", true, warning))

	retyped := release(noOp[*rpgv1.Owner]("pay"), idle, step, undo, nap, plan)
	files := fstest.MapFS{"00101_more.sql": {Data: []byte("-- +goose Up\nCREATE TABLE more (n int);\n")}}
	names, _ := fs.Glob(first.Migrations, "*.sql")
	for _, name := range names {
		data, _ := fs.ReadFile(first.Migrations, name)
		files[name] = &fstest.MapFile{Data: data}
	}
	retyped.Migrations = files
	must(run(retyped, dryRun, false, "function pay has 2 pending calls", "number 1 had the type int64"))
	must(run(retyped, "db migrate", false, "function pay has 2 pending calls"))
	must(run(retyped, "db migrate --check", false, "lacks migrations: 00101_more.sql"))
	must(run(retyped, start, false, "has changed the messages of function pay"))

	// Nothing needs these two functions, so one may change and the other may go.
	free := release(pay, noOp[*rpgv1.Owner]("idle"), step, undo, nap)
	must(run(free, dryRun, true, "no way back", "function idle changes incompatibly"))
	must(run(free, "db migrate --check", false, `function idle; run "db migrate"`))
	must(run(free, "db migrate", true))
	must(run(free, "db migrate --check", true))
	must(run(first, "db migrate --check", true)) // it can still restart

	// To "db migrate", a restored backup whose calls have since ended looks the same. The way out that it names must work.
	const forget = "DELETE FROM rkcy_signature WHERE name IN ('function pay')"
	must(run(retyped, "db migrate", false, forget))
	db, err := pgx.Connect(t.Context(), s.postgres)
	must(err)
	defer db.Close(t.Context())
	_, err = db.Exec(t.Context(), forget)
	must(err)
	must(run(retyped, "db migrate", true))
	must(run(retyped, "db migrate --check", true))
}

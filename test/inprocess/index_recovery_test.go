package inprocess

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// command runs a command of the application with the depot's platform file.
func (w *depot) command(app platform.Application, args ...string) {
	w.t.Helper()
	w.must(w.tryCommand(app, args...))
}

// replaceDatabase makes an empty database the primary.
func (w *depot) replaceDatabase() {
	w.dsn = platformtest.Database(w.t)
	w.file.GetStorage().GetTargets()[0].Dsn = new(w.dsn)
}

// tryCommand is like command, but returns the command's error.
func (w *depot) tryCommand(app platform.Application, args ...string) error {
	w.t.Helper()
	return w.commandTo(w.t.Output(), app, args...)
}

// commandTo is like tryCommand, but writes the command's output to out.
func (w *depot) commandTo(out io.Writer, app platform.Application, args ...string) error {
	w.t.Helper()
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(w.file.File)
	w.must(err)
	file := filepath.Join(w.t.TempDir(), "platform.json")
	w.must(os.WriteFile(file, text, 0o600))
	cmd := cli.Command(app)
	cmd.SetArgs(append(args, "-f", file))
	cmd.SetOut(out)
	cmd.SetErr(w.t.Output())
	return cmd.ExecuteContext(w.t.Context())
}

// Lists come back from a backup and the log, and then from the database alone. They are maintained afterwards.
func TestIndexesSurviveRestoreAndRecovery(t *testing.T) {
	if testing.Short() {
		t.Skip("restores and recovers a platform")
	}
	app := depotApplication("INSERT INTO shipment VALUES (1, 1, 'ann'), (1, 2, 'bob')",
		"INSERT INTO shipment SELECT 1, i, 'cy' FROM generate_series(100, 2000) AS i") // the list of unsent shipments is a tree
	w := newDepot(t, app)
	p := w.start(app, node.AllRoles())
	create := func(id int64, customer string) {
		t.Helper()
		awaitActive(t, func() error {
			_, err := txn.Do(t.Context(), p, indexed.ShipmentCreate(shipment(id, customer)))
			return err
		})
	}
	create(3, "ann")
	dir := filepath.Join(t.TempDir(), "backup")
	w.command(app, "db", "backup", dir)
	create(4, "ann")
	p.stop()

	w.replaceDatabase()
	w.command(app, "db", "restore", dir)
	p = w.start(app, node.AllRoles())
	wantList(t, p, "ann", 1, 3, 4)
	wantList(t, p, "bob", 2)
	create(5, "bob")
	w.command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	p.stop()

	w.command(app, "log", "recover", "--yes", "--accept-loss")
	p = w.start(app, node.AllRoles())
	wantList(t, p, "bob", 2, 5)
	create(6, "ann")
	wantList(t, p, "ann", 1, 3, 4, 6)
	if sent, err := txn.Do(t.Context(), p, txn.Invoke[*indexed.Shipment](send(), wrapperspb.Int32(1))); err != nil ||
		sent.GetId() != "1/1" {
		t.Errorf("the first unsent shipment is %v, %v", sent, err)
	}
}

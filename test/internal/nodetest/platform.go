package nodetest

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Platform is a published platform whose nodes can run different releases of an application.
type Platform struct {
	T     *testing.T
	Kafka kafka.Config
	File  platformfile.Config
	DSN   string
	// Ahead is added to the clock of the nodes that start from now on.
	Ahead time.Duration
}

// NewPlatform creates the tables of an application, and publishes it.
func NewPlatform(t *testing.T, app platform.Application, concerns ...*platformv1.Concern) *Platform {
	t.Helper()
	w := &Platform{T: t, Kafka: kafkatest.Config(t)}
	w.File = NewFile(t, w.Kafka, app.Migrations, concerns...)
	w.DSN = w.File.GetStorage().GetTargets()[0].GetDsn()
	w.Must(w.Publish(app))
	return w
}

// ActivateAll publishes app again, with every processor active; see AllActive.
func (w *Platform) ActivateAll(app platform.Application) {
	w.T.Helper()
	AllActive(w.File)
	w.Must(w.Publish(app))
}

// Must ends the test if err is not nil.
func (w *Platform) Must(err error) {
	w.T.Helper()
	if err != nil {
		w.T.Fatal(err)
	}
}

// WantError requires a FAILED_PRECONDITION error that contains text.
func (w *Platform) WantError(err error, text string) {
	w.T.Helper()
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), text) {
		w.T.Errorf("got %v, want FAILED_PRECONDITION with %q", err, text)
	}
}

// Publish does what "platform update" does in the given release.
func (w *Platform) Publish(app platform.Application) error {
	_, err := TryPublish(w.T.Context(), w.Kafka, node.Application(app).Complete(w.File), "test")
	return err
}

// Exec runs statements that bypass the write guard.
func (w *Platform) Exec(sql string) {
	w.T.Helper()
	conn, err := pgx.Connect(w.T.Context(), w.DSN)
	w.Must(err)
	defer func() { _ = conn.Close(w.T.Context()) }()
	_, err = conn.Exec(w.T.Context(), "SET rkcy.writer = 'on'; "+sql)
	w.Must(err)
}

// ReplaceDatabase makes an empty database the primary.
func (w *Platform) ReplaceDatabase() {
	w.DSN = platformtest.Database(w.T)
	w.File.GetStorage().GetTargets()[0].Dsn = new(w.DSN)
}

// Node is a running node.
type Node struct {
	txn.Runner // nil without the edge role
	Stop       func()
	Node       *node.Node
	// Ahead is the time.Duration by which its clock is ahead.
	Ahead atomic.Int64
}

// TryStart starts a node, and waits until it is ready.
func (w *Platform) TryStart(app platform.Application, roles node.Roles, concerns ...string) (*Node, error) {
	p := &Node{}
	p.Ahead.Store(int64(w.Ahead))
	app.Services = []node.Service{{Register: func(_ grpc.ServiceRegistrar, r txn.Runner) { p.Runner = r }}}
	n, stop, _, err := LaunchNode(w.T, node.Config{
		Application: node.Application(app), Platform: node.Application(app).Complete(w.File), Roles: roles, Concerns: concerns,
		Now:    func() time.Time { return time.Now().Add(time.Duration(p.Ahead.Load())) },
		Logger: slog.New(slog.NewTextHandler(w.T.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	p.Node, p.Stop = n, stop
	return p, err
}

// Start is like TryStart, but fails the test at an error.
func (w *Platform) Start(app platform.Application, roles node.Roles, concerns ...string) *Node {
	w.T.Helper()
	p, err := w.TryStart(app, roles, concerns...)
	w.Must(err)
	return p
}

// Command runs a command of the application with the platform file.
func (w *Platform) Command(app platform.Application, args ...string) {
	w.T.Helper()
	w.Must(w.TryCommand(app, args...))
}

// TryCommand is like Command, but returns the command's error.
func (w *Platform) TryCommand(app platform.Application, args ...string) error {
	w.T.Helper()
	return w.CommandTo(w.T.Output(), app, args...)
}

// CommandTo is like TryCommand, but writes the command's output to out.
func (w *Platform) CommandTo(out io.Writer, app platform.Application, args ...string) error {
	w.T.Helper()
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(w.File.File)
	w.Must(err)
	file := filepath.Join(w.T.TempDir(), "platform.json")
	w.Must(os.WriteFile(file, text, 0o600))
	cmd := cli.Command(app)
	cmd.SetArgs(append(args, "-f", file))
	cmd.SetOut(out)
	cmd.SetErr(w.T.Output())
	return cmd.ExecuteContext(w.T.Context())
}

// WantOutput runs a command, and checks whether it fails, and that it prints the given texts.
func (w *Platform) WantOutput(app platform.Application, command string, fails bool, texts ...string) {
	w.T.Helper()
	var out strings.Builder
	err := w.CommandTo(&out, app, strings.Fields(command)...)
	if (err != nil) != fails || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out.String(), text) }) {
		w.T.Errorf("%s: %v\n%s\nwant failure: %t, and %q", command, err, &out, fails, texts)
	}
}

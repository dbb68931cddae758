package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/child"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// devFlags are the hidden flags with which "rkcy dev" splits "run --embedded" into two processes.
type devFlags struct {
	// servers makes the process run nothing but the embedded servers.
	servers bool
	// migrations makes the process use the servers of another one. It reads the migrations from this directory, and
	// adds those that are missing.
	migrations string
}

func (f *devFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.servers, "dev-servers", false, "run only the embedded servers")
	flags.StringVar(&f.migrations, "dev-migrations", "", "use the running embedded servers, and draft into this directory")
	_ = flags.MarkHidden("dev-servers")
	_ = flags.MarkHidden("dev-migrations")
}

// joinEmbedded returns the servers that another process runs in dir.
func joinEmbedded(dir string) (*embedded, error) {
	at, ok := runIn(dir)
	if !ok {
		return nil, errors.New("no embedded servers are running in " + dir)
	}
	return &embedded{bootstrap: at.Kafka, dsn: at.Postgres, serversPath: filepath.Join(dir, serversFile)}, nil
}

// draftMissing applies the migrations in dir, which must be those of app, and adds drafts for what is still missing.
func (t targetSession) draftMissing(ctx context.Context, app node.Application, dir string) error {
	if err := pg.CheckStored(ctx, t.Target); errors.Is(err, pg.ErrMisread) { // a refused change must leave no draft behind
		return err
	}
	if _, err := pgmigrate.Up(ctx, t.dsn, app.Migrations, t.logger); err != nil {
		return err
	}
	if err := pgmigrate.CheckDraftable(ctx, t.dsn, app.Migrations); err != nil {
		return err
	}
	drafts, err := draftMigrations(ctx, t.Target, child.DraftName)
	if err != nil {
		return err
	}
	return saveDrafts(drafts, app.Migrations, dir, t.out)
}

// takeOver asks "rkcy dev" to stop the previous program, and waits until its ports and partitions are free. The next
// program waits in turn until the result is closed.
func takeOver(ctx context.Context, dataDir string, out io.Writer) (io.Closer, error) {
	dir := filepath.Join(dataDir, "program")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	_, _ = terminal.Fprintf(out, "%s\n", child.PreparedLine)
	for {
		lock, err := lockDir(dir)
		if txn.CodeOf(err) != errcode.FailedPrecondition {
			return lock, err
		}
		if err := supervise.Sleep(ctx, 5*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

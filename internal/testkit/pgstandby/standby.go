// Package pgstandby gives a development server of PostgreSQL a synchronous standby, for tests of failovers and for the
// benchmark.
package pgstandby

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// Server is a standby, until it is promoted.
type Server struct{ *devpostgres.Server }

// Start starts a standby of primary, and restarts primary in the process. Every later commit waits for the standby, so
// Promote loses no data. Both servers have the same users and passwords.
func Start(ctx context.Context, primary *devpostgres.Server) (*Server, error) {
	return StartVia(ctx, primary, primary.Addr())
}

// StartVia is like Start, but the standby reaches the primary at addr, such as through a proxy.
func StartVia(ctx context.Context, primary *devpostgres.Server, addr string) (_ *Server, err error) {
	cfg := primary.Config()
	dir := cfg.DataDir + "-standby"
	defer func() {
		if err != nil {
			err = fmt.Errorf("start a standby: %w", errors.Join(err, os.RemoveAll(dir)))
		}
	}()
	if err := copyFiles(ctx, primary, dir); err != nil {
		return nil, err
	}
	source, err := url.Parse(primary.DSN())
	if err != nil {
		return nil, err
	}
	source.Host = addr
	password, _ := source.User.Password()
	cfg.DataDir, cfg.Addr = dir, "127.0.0.1:0"
	cfg.Settings = map[string]string{
		"primary_conninfo": fmt.Sprintf("host=%s port=%s user=%s password=%s application_name=standby",
			source.Hostname(), source.Port(), source.User.Username(), password),
	}
	maps.Copy(cfg.Settings, primary.Config().Settings)
	standby, err := devpostgres.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if err := execute(ctx, primary, "ALTER SYSTEM SET synchronous_standby_names = 'standby'", "SELECT pg_reload_conf()"); err != nil {
		return nil, errors.Join(err, standby.Stop())
	}
	return &Server{standby}, nil
}

// copyFiles makes dir the directory of a standby. It stops the primary meanwhile, because not every installation has
// pg_basebackup.
func copyFiles(ctx context.Context, primary *devpostgres.Server, dir string) error {
	if err := primary.Shutdown(); err != nil {
		return err
	}
	// The lock is not copied. If it looked old, another server would take the directory for abandoned, and remove it.
	const script = `mkdir "$2" && cp -a "$1/data" "$1/password" "$2" && touch "$2/lock" "$2/data/standby.signal"`
	if out, err := exec.CommandContext(ctx, "sh", "-c", script, "sh", primary.Config().DataDir, dir).CombinedOutput(); err != nil {
		return fmt.Errorf("copy: %w\n%s", err, out)
	}
	return primary.Restart(ctx)
}

// Promote makes the standby a primary. It accepts writes when Promote returns.
func (s *Server) Promote(ctx context.Context) error {
	// The new primary has no standby, so turn off synchronous replication.
	return execute(ctx, s.Server, "SELECT pg_promote(true, 60)", "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
}

// Stop stops the server, and removes its data.
func (s *Server) Stop() error { return errors.Join(s.Server.Stop(), os.RemoveAll(s.Config().DataDir)) }

func execute(ctx context.Context, s *devpostgres.Server, statements ...string) error {
	conn, err := pgx.Connect(ctx, s.DSNFor("postgres"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

// DSNOfEither returns a connection string that lists both servers, for failover between them.
func DSNOfEither(primary *devpostgres.Server, standby *Server) string {
	return strings.Replace(primary.DSN(), primary.Addr(), primary.Addr()+","+standby.Addr(), 1)
}

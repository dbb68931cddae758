package devpostgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/jackc/pgx/v5"
)

// Standby starts a synchronous standby of s, restarting s in the process. Every later commit waits
// for the standby, so Promote loses no data. Both servers have the same users and passwords.
func (s *Server) Standby(ctx context.Context) (*Server, error) {
	if s.given != nil {
		return nil, errors.New("devpostgres: cannot create a standby of an external server")
	}
	if s.cfg.Secure != nil {
		return nil, errors.New("devpostgres: cannot create a standby of a TLS-only server")
	}
	standby, err := s.follow(ctx)
	if err != nil {
		return nil, fmt.Errorf("devpostgres: standby: %w", err)
	}
	return standby, nil
}

func (s *Server) follow(ctx context.Context) (*Server, error) {
	// Copy the files of the stopped server, because not every installation has pg_basebackup.
	if err := s.Shutdown(); err != nil {
		return nil, err
	}
	to := &Server{cfg: s.cfg, binaries: s.binaries, owner: s.owner, temporary: true, password: s.password, addr: "127.0.0.1:0"}
	to.cfg.Addr, to.cfg.DataDir = to.addr, ""
	var err error
	to.dir, err = temporaryDir(s.owner)
	if err != nil {
		return nil, err
	}
	//nolint:gosec // this package manages both directories
	if out, err := exec.CommandContext(ctx, "cp", "-a", s.dataDir(), to.dataDir()).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("copy: %w\n%s", err, out)
	}
	to.lock, err = lockFile(filepath.Join(to.dir, "lock"))
	if err != nil {
		return nil, err
	}
	if err := s.Restart(ctx); err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(s.Addr())
	if err != nil {
		return nil, err
	}
	signal := filepath.Join(to.dataDir(), "standby.signal")
	if err := os.WriteFile(signal, nil, 0o600); err != nil {
		return nil, err
	}
	if err := to.owner.own(signal); err != nil {
		return nil, err
	}
	//nolint:gosec // the path is not user input
	settings, err := os.OpenFile(filepath.Join(to.dataDir(), "postgresql.auto.conf"), os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	_, err = fmt.Fprintf(settings, "primary_conninfo = 'host=%s port=%s user=%s password=%s application_name=standby'\n",
		host, port, superuser, s.password)
	if err := errors.Join(err, settings.Close()); err != nil {
		return nil, err
	}
	if err := to.Restart(ctx); err != nil {
		return nil, errors.Join(err, to.Stop())
	}
	for _, sql := range []string{"ALTER SYSTEM SET synchronous_standby_names = 'standby'", "SELECT pg_reload_conf()"} {
		if err := s.exec(ctx, sql); err != nil {
			return nil, errors.Join(err, to.Stop())
		}
	}
	return to, nil
}

func (s *Server) exec(ctx context.Context, sql string) error {
	conn, err := pgx.Connect(ctx, s.DSNFor("postgres"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	_, err = conn.Exec(ctx, sql)
	return err
}

// Promote promotes a standby to primary. The server accepts writes when Promote returns.
func (s *Server) Promote(ctx context.Context) error {
	// The new primary has no standby, so turn off synchronous replication.
	for _, sql := range []string{"SELECT pg_promote(true, 60)", "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()"} {
		if err := s.exec(ctx, sql); err != nil {
			return fmt.Errorf("devpostgres: promote: %w", err)
		}
	}
	return nil
}

// DSNOfEither returns a connection string that lists both servers, for failover between them.
func DSNOfEither(a, b *Server) (string, error) {
	u, err := url.Parse(a.DSN())
	if err != nil {
		return "", err
	}
	u.Host = a.Addr() + "," + b.Addr()
	return u.String(), nil
}

package devpostgres

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/durable"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// superuser is the role that owns everything.
const superuser = "rkcy"

// Config configures a server.
type Config struct {
	// Version, such as 19.0.0, selects binaries to download, even if others are installed. They do
	// not include client programs such as pg_dump. The default is the value of EnvVersion.
	Version string
	// DataDir holds the data across restarts. If it is empty, the server uses a temporary
	// directory, which Stop removes.
	DataDir string
	// Elsewhere is the fallback directory for the data if this process is root and the PostgreSQL
	// user cannot reach DataDir. If it is empty, Start fails in that case.
	Elsewhere string
	// Addr is the loopback host:port to listen on. Port 0 picks a free port. The default is
	// 127.0.0.1:0.
	Addr string
	// Database is the database that DSN refers to. It is created if necessary. The default is
	// "postgres".
	Database string
	// Settings overrides postgresql.conf parameters.
	Settings map[string]string
	// Bytewise gives a new data directory the collation C, which is the fastest. The default is American English, as in
	// most production databases, so that SQL whose result or speed depends on the collation behaves as it will there.
	Bytewise bool
	// Secure, if set, makes the server accept only TLS connections.
	Secure *Secure
	// Progress, if not nil, receives messages about slow steps, such as a download.
	Progress func(string)
	Logger   *slog.Logger
}

// WithDefaults returns c with defaults applied to unset fields.
func (c Config) WithDefaults() Config {
	if c.Version == "" {
		c.Version = os.Getenv(EnvVersion)
	}
	if c.Addr == "" {
		c.Addr = "127.0.0.1:0"
	}
	if c.Database == "" {
		c.Database = "postgres"
	}
	if c.Progress == nil {
		c.Progress = func(string) {}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	host, _, err := net.SplitHostPort(c.Addr)
	if err != nil {
		errs = append(errs, fmt.Errorf("address %q: %w", c.Addr, err))
	} else if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		errs = append(errs, fmt.Errorf("address %q is not on the loopback interface", c.Addr))
	}
	return errors.Join(errs...)
}

// Server is a running PostgreSQL server. Only its accessors, such as Addr and DSN, are safe for
// concurrent use.
type Server struct {
	cfg       Config
	binaries  binaries
	owner     *owner // nil for the current user
	dir       string // see the package comment for the layout
	temporary bool
	password  string
	lock      *os.File
	given     *url.URL // set for an external server, which has no process or directory

	mu      sync.Mutex
	addr    string
	process *process // nil while stopped
}

// Start starts a server and waits until it is ready.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("devpostgres: %w", err)
	}
	s := &Server{cfg: cfg, addr: cfg.Addr}
	if err := s.start(ctx); err != nil {
		return nil, fmt.Errorf("devpostgres: %w", errors.Join(err, s.Stop()))
	}
	return s, nil
}

func (s *Server) start(ctx context.Context) (err error) {
	s.owner, err = unprivileged()
	if err != nil {
		return err
	}
	s.binaries, err = findBinaries(ctx, s.cfg.Version, s.owner, s.cfg.Progress)
	if err != nil {
		return err
	}
	if err := s.prepare(); err != nil {
		return err
	}
	s.lock, err = lockFile(filepath.Join(s.dir, "lock"))
	if err != nil {
		return fmt.Errorf("data directory %s is in use by another process: %w", s.dir, err)
	}
	if err := s.initialize(ctx); err != nil {
		return err
	}
	if s.cfg.Secure != nil {
		if err := s.cfg.Secure.prepare(s); err != nil {
			return err
		}
	}
	if err := s.Restart(ctx); err != nil {
		return err
	}
	return s.CreateDatabase(ctx, s.cfg.Database)
}

// prepare creates the server's directory.
func (s *Server) prepare() error {
	if s.cfg.DataDir == "" {
		s.temporary = true
		dir, err := temporaryDir(s.owner)
		s.dir = dir
		return err
	}
	dir, err := filepath.Abs(s.cfg.DataDir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return err
	}
	blocked := s.owner.blockedAt(filepath.Dir(dir))
	if blocked != "" && s.cfg.Elsewhere != "" {
		// Other users cannot reach directories under root's home.
		if dir, err = s.moveOut(dir, blocked); err != nil {
			return err
		}
		blocked = s.owner.blockedAt(filepath.Dir(dir))
	}
	s.dir = dir
	// Do not take ownership of an unrelated directory, such as a home directory given by mistake.
	if entries, err := os.ReadDir(dir); err != nil {
		return err
	} else if len(entries) > 0 && !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == "lock" }) {
		return fmt.Errorf("%s is not empty, and not a data directory of this program; choose another", dir)
	}
	if err := s.owner.own(dir); err != nil {
		return err
	}
	if blocked != "" {
		return fmt.Errorf("PostgreSQL does not run as root, and the user %s that it runs as cannot traverse %s to the data directory %s; "+
			"choose a data directory elsewhere, such as /var/lib/rocketcycle, or grant access with: chmod o+x %s",
			s.owner.name, blocked, dir, blocked)
	}
	return nil
}

// moveOut creates and returns a fallback data directory, for use when the PostgreSQL user cannot
// reach dir.
func (s *Server) moveOut(dir, blocked string) (string, error) {
	sum := sha256.Sum256([]byte(dir))
	out := filepath.Join(s.cfg.Elsewhere, fmt.Sprintf("%x", sum[:8]))
	if err := os.MkdirAll(filepath.Dir(out), 0o755); err != nil { //nolint:gosec // its subdirectories are private
		return "", err
	}
	if err := os.MkdirAll(out, 0o700); err != nil {
		return "", err
	}
	s.cfg.Progress(fmt.Sprintf("PostgreSQL does not run as root, and the user %s cannot traverse %s; its data is in %s",
		s.owner.name, blocked, out))
	return out, durable.WriteFile(filepath.Join(dir, "moved"), []byte(out+"\n"))
}

// initialize runs initdb, unless the data directory already exists.
func (s *Server) initialize(ctx context.Context) error {
	passwordFile := filepath.Join(s.dir, "password")
	if _, err := os.Stat(s.dataDir()); err == nil {
		text, err := os.ReadFile(passwordFile)
		if err != nil {
			return fmt.Errorf("read the password of the existing data directory: %w", err)
		}
		s.password = strings.TrimSpace(string(text))
		return s.sameVersion()
	}
	leftovers, err := filepath.Glob(filepath.Join(s.dir, "init-*"))
	if err != nil {
		return err
	}
	for _, l := range leftovers { // left behind by an interrupted start
		if err := os.RemoveAll(l); err != nil {
			return err
		}
	}
	s.password = rand.Text()
	if err := durable.WriteFile(passwordFile, []byte(s.password+"\n")); err != nil {
		return err
	}
	if err := s.owner.own(passwordFile); err != nil {
		return err
	}
	unfinished := filepath.Join(s.dir, "init-"+strings.ToLower(rand.Text()[:8]))
	args := []string{
		"--pgdata=" + unfinished, "--username=" + superuser, "--pwfile=" + passwordFile, "--auth=scram-sha-256",
		"--encoding=UTF8", "--no-instructions",
	}
	if s.temporary {
		args = append(args, "--no-sync")
	}
	// PostgreSQL may have been built without ICU, and the system may lack the locale. The last choice always exists.
	locales := [][]string{
		{"--locale=C", "--locale-provider=icu", "--icu-locale=en-US"},
		{"--locale=en_US.UTF-8"},
		{"--locale=C"},
	}
	if s.cfg.Bytewise {
		locales = locales[len(locales)-1:]
	}
	var out []byte
	for _, locale := range locales { // after a failure, initdb removes what it has created
		out, err = s.command(ctx, "initdb", slices.Concat(args, locale)...).CombinedOutput()
		if err == nil {
			return durable.Rename(unfinished, s.dataDir())
		}
	}
	return fmt.Errorf("initdb: %w\n%s", err, out)
}

func (s *Server) dataDir() string { return filepath.Join(s.dir, "data") }

// sameVersion returns a helpful error if the data belongs to a different major version.
func (s *Server) sameVersion() error {
	text, err := os.ReadFile(filepath.Join(s.dataDir(), "PG_VERSION"))
	if err != nil {
		return fmt.Errorf("data directory %s: %w", s.dir, err)
	}
	if v := strings.TrimSpace(string(text)); v != fmt.Sprint(s.binaries.major) {
		return fmt.Errorf("the data in %s is from PostgreSQL %s, but the binaries in %s are version %d; "+
			"upgrade the data with pg_upgrade, install that version, or start with an empty directory",
			s.dir, v, s.binaries.dir, s.binaries.major)
	}
	return nil
}

// Config returns the configuration of s, with the directory that it uses as DataDir.
func (s *Server) Config() Config {
	cfg := s.cfg
	cfg.DataDir = s.dir
	return cfg
}

// Addr returns the address as host:port.
func (s *Server) Addr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.addr
}

// DSN returns the superuser connection string for the configured database.
func (s *Server) DSN() string { return s.DSNFor(s.cfg.Database) }

// DSNFor returns the superuser connection string for the named database.
func (s *Server) DSNFor(database string) string {
	if s.given != nil {
		u := *s.given
		if database != "" {
			u.Path = "/" + database
		}
		return u.String()
	}
	u := url.URL{
		Scheme: "postgres", User: url.UserPassword(superuser, s.password), Host: s.Addr(), Path: "/" + database,
		RawQuery: "sslmode=disable",
	}
	if s.cfg.Secure != nil {
		u.RawQuery = s.cfg.Secure.query()
	}
	return u.String()
}

// CreateDatabase creates a database unless it exists.
func (s *Server) CreateDatabase(ctx context.Context, name string) error {
	return createDatabase(ctx, s.DSNFor("postgres"), name)
}

func createDatabase(ctx context.Context, dsn, name string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return fmt.Errorf("create database %s: %w", name, err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	var exists bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)", name).Scan(&exists); err != nil {
		return fmt.Errorf("create database %s: %w", name, err)
	}
	if exists {
		return nil
	}
	if _, err := conn.Exec(ctx, "CREATE DATABASE "+pgx.Identifier{name}.Sanitize()); err != nil {
		return fmt.Errorf("create database %s: %w", name, err)
	}
	return nil
}

// Restart starts a server that was shut down or killed, on its previous address. It does nothing if
// the server is running.
func (s *Server) Restart(ctx context.Context) error {
	if s.running() != nil {
		return nil
	}
	if err := awaitEnd(ctx, s.dataDir()); err != nil {
		return err
	}
	for attempt := 0; ; attempt++ {
		addr, err := pick(s.Addr())
		if err != nil {
			return err
		}
		p, err := s.launch(ctx, addr)
		if err == nil {
			s.mu.Lock()
			s.addr, s.process = addr, p
			s.mu.Unlock()
			s.cfg.Logger.Debug("postgres is ready", "addr", addr, "pid", p.pid(), "data", s.dir)
			return nil
		}
		var wait time.Duration
		switch {
		case errors.Is(err, errPortTaken) && strings.HasSuffix(s.Addr(), ":0") && attempt < 20:
			// Another process took the port first. The next attempt picks a new one.
		case errors.Is(err, errPortTaken) && s.owned() && attempt < 100, errors.Is(err, errMemoryInUse) && attempt < 200:
			wait = 50 * time.Millisecond // an earlier server's processes are still exiting
		default:
			return err
		}
		if supervise.Sleep(ctx, wait) != nil {
			return errors.Join(err, ctx.Err())
		}
	}
}

// owned reports whether the server has already been assigned a port, which it must reuse.
func (s *Server) owned() bool { return s.Addr() != s.cfg.Addr }

func (s *Server) running() *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process != nil && s.process.ended() {
		s.process = nil
	}
	return s.process
}

// pick replaces port 0 in addr with a free port.
func pick(addr string) (string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || port != "0" {
		return addr, err
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return "", err
	}
	_, port, err = net.SplitHostPort(l.Addr().String())
	return net.JoinHostPort(host, port), errors.Join(err, l.Close())
}

// Shutdown stops the server cleanly, without waiting for clients. Restart starts it again.
func (s *Server) Shutdown() error {
	p := s.running()
	if p == nil {
		return nil
	}
	err := p.shutdown(30 * time.Second)
	s.mu.Lock()
	s.process = nil
	s.mu.Unlock()
	return err
}

// Stop stops the server permanently, and removes its data if it is temporary.
func (s *Server) Stop() error {
	err := s.Shutdown()
	if s.temporary && s.dir != "" {
		err = errors.Join(err, os.RemoveAll(s.dir))
	}
	if s.lock != nil {
		err = errors.Join(err, s.lock.Close())
		s.lock = nil
	}
	return err
}

// Kill simulates a crash by killing all server processes. It returns when they have exited.
func (s *Server) Kill() error {
	p := s.running()
	if p == nil {
		return nil
	}
	err := p.kill()
	s.mu.Lock()
	s.process = nil
	s.mu.Unlock()
	return err
}

// Pause suspends all server processes until Resume is called. Connections stay open but get no
// responses.
func (s *Server) Pause() error {
	if p := s.running(); p != nil {
		return p.pause()
	}
	return errors.New("devpostgres: the server is not running")
}

// Resume resumes a paused server.
func (s *Server) Resume() error {
	if p := s.running(); p != nil {
		return p.resume()
	}
	return errors.New("devpostgres: the server is not running")
}

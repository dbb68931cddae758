package devpostgres

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/dev/childproc"
)

// Pooler is a PgBouncer in front of one database. It is not safe for concurrent use.
type Pooler struct {
	t testing.TB
	// runner is a Server that is never started. It only supplies the directory and the unprivileged user with
	// which the pgbouncer program is run.
	runner  *Server
	program string
	// database is the DSN of the database, and addr the pooler's own host:port.
	database *url.URL
	addr     string
	settings []string
	process  *process
}

// StartPooler starts a PgBouncer in transaction mode in front of the database with the given URL,
// and kills it when the test ends. size is the number of server connections. Each setting is a line
// of pgbouncer.ini; all other settings have their defaults.
func StartPooler(t testing.TB, dsn string, size int, settings ...string) *Pooler {
	t.Helper()
	path := childproc.Need(t, "pgbouncer", "/usr/sbin/pgbouncer")
	database, err := url.Parse(dsn)
	if err != nil {
		t.Fatal(err)
	}
	runner := &Server{binaries: binaries{dir: filepath.Dir(path)}}
	runner.owner, err = unprivileged()
	if err != nil {
		t.Fatal(err)
	}
	runner.dir, err = temporaryDir(runner.owner)
	if err != nil {
		t.Fatal(err)
	}
	p := &Pooler{
		t: t, runner: runner, program: filepath.Base(path), database: database, addr: "127.0.0.1:0",
		settings: append([]string{"pool_mode = transaction", fmt.Sprint("default_pool_size = ", size)}, settings...),
	}
	t.Cleanup(func() {
		p.Kill()
		if err := os.RemoveAll(runner.dir); err != nil {
			t.Error(err)
		}
	})
	p.Restart()
	return p
}

// DSN returns the URL of the database with the pooler's address.
func (p *Pooler) DSN() string {
	u := *p.database
	u.Host = p.addr
	return u.String()
}

// Kill kills the pooler, which breaks all its connections.
func (p *Pooler) Kill() {
	if p.process != nil {
		_ = p.process.cmd.Process.Kill() // fails only if the process has ended
		<-p.process.done
		p.process = nil
	}
}

// Restart kills the pooler if it is running, and starts it on its previous address.
func (p *Pooler) Restart() {
	p.t.Helper()
	p.Kill()
	for attempt := 0; ; attempt++ {
		addr, err := pick(p.addr)
		if err == nil {
			err = p.launch(addr)
		}
		if err == nil {
			p.addr = addr
			return
		}
		if attempt == 20 || !strings.Contains(err.Error(), "Address already in use") {
			p.t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// launch starts the program and returns when it listens on addr.
func (p *Pooler) launch(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	password, _ := p.database.User.Password()
	server := "host=" + p.database.Hostname()
	if p.database.Port() != "" {
		server += " port=" + p.database.Port()
	}
	for name, text := range map[string]string{
		"users": fmt.Sprintf("%q %q\n", p.database.User.Username(), password),
		"pgbouncer.ini": fmt.Sprintf("[databases]\n* = %s\n[pgbouncer]\nlisten_addr = %s\nlisten_port = %s\n"+
			"unix_socket_dir =\nauth_file = users\n%s\n",
			server, host, port, strings.Join(p.settings, "\n")),
	} {
		path := filepath.Join(p.runner.dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
		if err := p.runner.owner.own(path); err != nil {
			return err
		}
	}
	log, err := os.Create(filepath.Join(p.runner.dir, "pgbouncer.log"))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd := p.runner.command(context.Background(), p.program, "pgbouncer.ini")
	cmd.Stdout, cmd.Stderr = log, log
	endWithParent(cmd.SysProcAttr)
	closeFilesOnExec()
	started := &process{cmd: cmd, done: make(chan struct{})}
	if err := started.start(); err != nil {
		return err
	}
	p.process = started
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		ended := started.ended()
		text, err := os.ReadFile(log.Name())
		switch {
		case err != nil:
			return err
		case ended || time.Now().After(deadline):
			return fmt.Errorf("pgbouncer did not start:\n%s", text)
		case strings.Contains(string(text), "listening on "+addr):
			return nil
		}
	}
}

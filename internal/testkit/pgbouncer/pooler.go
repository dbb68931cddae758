// Package pgbouncer starts PgBouncer in front of a test database.
package pgbouncer

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// Pooler is a PgBouncer in front of one database. It is not safe for concurrent use.
type Pooler struct {
	t       testing.TB
	program string
	dir     string
	// user is the user that PgBouncer runs as, or nil for the current one.
	user *syscall.Credential
	// database is the DSN of the database, and addr the pooler's own host:port.
	database *url.URL
	addr     string
	settings []string
	cmd      *exec.Cmd // nil while stopped
	exited   chan struct{}
}

// Start starts a PgBouncer in transaction mode in front of the database with the given URL,
// and kills it when the test ends. size is the number of server connections. Each setting is a line
// of pgbouncer.ini; all other settings have their defaults.
func Start(t testing.TB, dsn string, size int, settings ...string) *Pooler {
	t.Helper()
	path := childproc.Need(t, "pgbouncer", "/usr/sbin/pgbouncer")
	database, err := url.Parse(dsn)
	if err != nil {
		t.Fatal(err)
	}
	p := &Pooler{
		t: t, program: path, user: unprivileged(t), database: database,
		settings: append([]string{"pool_mode = transaction", fmt.Sprint("default_pool_size = ", size)}, settings...),
	}
	// The other user may be unable to reach t.TempDir, or whatever TMPDIR names.
	p.dir, err = os.MkdirTemp("/tmp", "rkcy-pgbouncer-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if err := os.RemoveAll(p.dir); err != nil {
			t.Error(err)
		}
	})
	if err := p.own(p.dir); err != nil {
		t.Fatal(err)
	}
	p.Restart()
	return p
}

// unprivileged returns the user "nobody" if this process is root, which PgBouncer refuses to run as.
func unprivileged(t testing.TB) *syscall.Credential {
	t.Helper()
	if os.Geteuid() != 0 {
		return nil
	}
	u, err := user.Lookup("nobody")
	if err != nil {
		t.Fatal(err)
	}
	var c syscall.Credential
	if _, err := fmt.Sscan(u.Uid+" "+u.Gid, &c.Uid, &c.Gid); err != nil {
		t.Fatal(err)
	}
	return &c
}

// own gives a file or a directory to the user that PgBouncer runs as.
func (p *Pooler) own(path string) error {
	if p.user == nil {
		return nil
	}
	return os.Chown(path, int(p.user.Uid), int(p.user.Gid))
}

// DSN returns the URL of the database with the pooler's address.
func (p *Pooler) DSN() string {
	u := *p.database
	u.Host = p.addr
	return u.String()
}

// Kill kills the pooler, which breaks all its connections.
func (p *Pooler) Kill() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill() // fails only if the process has ended
		<-p.exited
		p.cmd = nil
	}
}

// Restart kills the pooler if it is running, and starts it on its previous address.
func (p *Pooler) Restart() {
	p.t.Helper()
	p.Kill()
	for attempt := 0; ; attempt++ {
		addr, err := p.address()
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

// address returns the pooler's previous address, or a free one at the first start.
func (p *Pooler) address() (string, error) {
	if p.addr != "" {
		return p.addr, nil
	}
	l, err := new(net.ListenConfig).Listen(p.t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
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
		path := filepath.Join(p.dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
		if err := p.own(path); err != nil {
			return err
		}
	}
	log, err := os.Create(filepath.Join(p.dir, "pgbouncer.log"))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd := exec.Command(p.program, "pgbouncer.ini") // the test's cleanup kills it
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.dir, log, log
	cmd.Env = append(os.Environ(), "LC_ALL=C") // Restart looks for an English message
	cmd.SysProcAttr = childproc.Attributes(false)
	cmd.SysProcAttr.Credential = p.user
	started, exited := make(chan error), make(chan struct{})
	go func() {
		// The kernel kills the child when the thread that started it exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(exited)
		started <- cmd.Start()
		_ = cmd.Wait() // the log says why it ended
	}()
	if err := <-started; err != nil {
		return err
	}
	p.cmd, p.exited = cmd, exited
	for deadline := time.Now().Add(testkit.Timeout); ; {
		ended := false
		select {
		case <-exited:
			ended = true
		case <-time.After(5 * time.Millisecond):
		}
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

package cli

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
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
	// page is the address of the development server that takes the place of the application's front end.
	page string
}

func (f *devFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.servers, "dev-servers", false, "run only the embedded servers")
	flags.StringVar(&f.migrations, "dev-migrations", "", "use the running embedded servers, and draft into this directory")
	flags.StringVar(&f.page, "dev-page", "", "get the front end from the development server at this address")
	_ = flags.MarkHidden("dev-page")
	_ = flags.MarkHidden("dev-servers")
	_ = flags.MarkHidden("dev-migrations")
}

// portalPath leads a page to the portal, whose port is not known in advance.
const portalPath = "/dev/portal"

// devFrontend returns the front end of "rkcy dev", for the run in dataDir and the development server at an address.
func devFrontend(address, dataDir string) http.Handler {
	page := pageProxy(address)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// In a workspace of npm, Vite serves any file of the project, and so would serve the development key.
		if strings.Contains(strings.ToLower(r.URL.Path), "/"+strings.ToLower(filepath.Base(dataDir))+"/") {
			http.NotFound(w, r)
			return
		}
		if r.URL.Path != portalPath {
			page.ServeHTTP(w, r)
			return
		}
		at, _ := runIn(dataDir)
		if at.Portal == "" {
			http.Error(w, "the portal is not running", http.StatusNotFound)
			return
		}
		// Anyone can ask, so the link must not carry the key. The page's cookie also serves the portal.
		withoutKey := Addresses{encrypted: r.TLS != nil} // the portal has the edge's certificate
		http.Redirect(w, r, withoutKey.link(at.Portal), http.StatusFound)
	})
}

// pageProxy returns a front end that passes each request on to the development server at an address.
func pageProxy(address string) http.Handler {
	// That server may still be starting, or restarting after a change to its settings.
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		for {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err == nil || supervise.Sleep(ctx, 100*time.Millisecond) != nil {
				return conn, err
			}
		}
	}
	return &httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: address}) },
		Transport: &http.Transport{DialContext: dial},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "Vite does not respond; see the output of make dev: "+err.Error(), http.StatusBadGateway)
		},
	}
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
	if _, err := t.up(ctx, app); err != nil {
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

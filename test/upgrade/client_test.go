package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// Today's rpg takes over the data directory and the address of the latest release's. A page of the release's TypeScript
// client stays open meanwhile, and the release's tour of that client works afterwards.
func TestClient(t *testing.T) {
	childproc.Need(t, "npm")
	t.Parallel()
	r := release.Latest()
	source := r.Source(t)
	page := bundle(t, r, readFile(t, "testdata/open-page.mjs"))
	tour := bundle(t, r, readFile(t, source, "examples/rpg/web/src/tour.ts"))
	released, today := r.Program(t, "examples/rpg"), childproc.Build(t, "examples/rpg")
	args := embeddedArgs(t)
	old, url := serve(t, exec.Command(released, args...))

	cmd := exec.Command("node", "--experimental-websocket", page, url)
	input, err := cmd.StdinPipe()
	check(t, err)
	open := spawn(t, cmd)
	open.await("the page is open", func() bool { return strings.Contains(open.log(), "the page is open") })
	old.stop()
	check(t, input.Close())
	serve(t, exec.Command(today, args...))
	open.await("the page has caught up", func() bool { return strings.Count(open.log(), "the page shows Brock Thora Ulf\n") == 2 })

	toured := spawn(t, exec.Command("node", tour, url))
	for _, line := range []string{
		"read: Brock undefined listed: 1", "funding is for staff", "created once: true", "live [ 'Brock', 'Thora' ]",
		"subscribed: Brock", "subscribed: undefined", "outcome: COMMITTED", "query: rejected NOT_FOUND", "query: live 0",
	} {
		toured.await("the tour has printed "+line, func() bool { return strings.Contains(toured.log(), line) })
	}
}

// bundle returns the path of a program for Node.js that has a release's client, and its types of the rpg.
func bundle(t *testing.T, r release.Release, script string) string {
	t.Helper()
	source := r.Source(t)
	// The build writes into its tree, so it gets a copy.
	tree := r.Cached(t, "typescript", func(dir string) {
		check(t, os.CopyFS(dir, os.DirFS(source)))
		t.Log(release.Run(t, dir, "env", "CI=true", "GOFLAGS=-buildvcs=false", "tools/typescript.sh", "build", "none"))
	})
	out := filepath.Join(t.TempDir(), "bundle.mjs")
	cmd := exec.CommandContext(t.Context(), filepath.Join(tree, "node_modules/.bin/esbuild"),
		"--bundle", "--loader=ts", "--platform=node", "--format=esm", "--outfile="+out)
	cmd.Dir = filepath.Join(tree, "examples/rpg/web/src")
	cmd.Stdin = strings.NewReader(script)
	if text, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("esbuild: %v\n%s", err, text)
	}
	return out
}

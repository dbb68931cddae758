package upgrade

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

func TestMain(m *testing.M) {
	os.Setenv("GOTOOLCHAIN", "local") // a project would download the one that it asks for
	os.Exit(devpostgres.Main(m))
}

// eachRelease runs a subtest for each release, in parallel with all others.
func eachRelease(t *testing.T, test func(*testing.T, release.Release)) {
	t.Parallel()
	for _, r := range release.All() {
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t testing.TB, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	check(t, err)
	return string(text)
}

func writeFile(t testing.TB, path, text string) {
	t.Helper()
	check(t, os.WriteFile(path, []byte(text), 0o600))
}

// findFiles returns the names of the source files in a tree for which match is true.
func findFiles(t testing.TB, tree fs.FS, match func(name string) bool) (names []string) {
	t.Helper()
	check(t, fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == "node_modules" || entry.Name() == ".git"):
			return fs.SkipDir
		case !entry.IsDir() && match(name):
			names = append(names, name)
		}
		return nil
	}))
	return names
}

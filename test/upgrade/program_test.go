package upgrade

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

const (
	platformModule = "github.com/rocketcycle/rocketcycle"
	// examplesModule holds a release's examples. With their own import paths, they would collide with today's. The two
	// paths have the same length, which keeps the descriptors in generated files valid.
	examplesModule = platformModule + "/released"
)

func renameExamples(text string) string {
	return strings.ReplaceAll(text, platformModule+"/examples/", examplesModule+"/")
}

// internalImport matches the import of a package that users cannot import. Waiting for a condition is harmless.
var internalImport = regexp.MustCompile(`"` + platformModule + `/internal/(?:testkit/|[^t]|tool|txn)`)

// copyPrograms makes dir a Git repository with three modules that depend on a release: its examples, the project that
// its "rkcy new --accounts" creates, and the depot.
func copyPrograms(t testing.TB, r release.Release, dir string) {
	t.Helper()
	source := r.Source(t)
	project := r.Cached(t, "project", func(path string) {
		release.Run(t, source, r.Program(t, "cmd/rkcy"), "new", "ledger", "--accounts", "--dir", path, "--replace", source)
	})
	examples := filepath.Join(dir, "examples")
	check(t, os.CopyFS(filepath.Join(dir, "project"), os.DirFS(project)))
	check(t, os.CopyFS(filepath.Join(dir, "depot"), os.DirFS("testdata/depot")))
	check(t, os.CopyFS(examples, os.DirFS(filepath.Join(source, "examples"))))
	for _, name := range findFiles(t, os.DirFS(examples), regexp.MustCompile(`\.(go|proto)$`).MatchString) {
		path := filepath.Join(examples, name)
		if text := readFile(t, path); internalImport.MatchString(text) { // a test of the platform, not a user's program
			check(t, os.Remove(path))
		} else {
			writeFile(t, path, renameExamples(text))
		}
	}
	for name, module := range map[string]string{"examples": examplesModule, "depot": "depot"} {
		writeFile(t, filepath.Join(dir, name, "go.mod"), strings.Replace(readFile(t, project, "go.mod"), "ledger", module, 1))
		writeFile(t, filepath.Join(dir, name, "go.sum"), readFile(t, project, "go.sum"))
	}
	release.Run(t, dir, "git", "init", "--quiet")
}

// workDir returns an empty directory in build/upgrade. Its path is the same in each run, so Go's build cache works. It
// remains after the test, for whoever must write a missing step.
func workDir(t testing.TB, r release.Release, name string) string {
	t.Helper()
	dir := filepath.Join(release.Checkout(t), "build", "upgrade", r.Version, name)
	t.Cleanup(release.Lock(t, dir+".lock"))
	check(t, os.RemoveAll(dir))
	return dir
}

// upgradedPrograms returns a copy of the release's programs to which the steps have been applied.
func upgradedPrograms(t testing.TB, r release.Release, name string) string {
	t.Helper()
	dir := workDir(t, r, name)
	copyPrograms(t, r, dir)
	for _, s := range stepsSince(t, r) {
		s.apply(t, dir)
	}
	release.Run(t, dir, "git", "add", "--all") // "git diff" then shows the patch of a new step
	return dir
}

// requireToday makes the module in dir depend on today's code, as "go get" would.
func requireToday(t testing.TB, dir string) {
	t.Helper()
	root := release.Checkout(t)
	release.Run(t, dir, "go", "mod", "edit", "-replace", platformModule+"="+root)
	// With today's checksums, the go command needs no checksum database.
	writeFile(t, filepath.Join(dir, "go.sum"), readFile(t, dir, "go.sum")+readFile(t, root, "go.sum"))
	release.Run(t, dir, "go", "mod", "tidy", "-e") // -e, because generated packages may not exist yet
}

// The latest release's examples and its new project pass their own tests after the upgrade steps.
func TestPrograms(t *testing.T) {
	t.Parallel()
	r := release.Latest()
	dir, rkcy := upgradedPrograms(t, r, "programs"), childproc.Build(t, "cmd/rkcy")
	examples, project := filepath.Join(dir, "examples"), filepath.Join(dir, "project")
	requireToday(t, examples)
	entries, err := os.ReadDir(filepath.Join(r.Source(t), "examples"))
	check(t, err)
	for _, example := range entries {
		t.Run(example.Name(), func(t *testing.T) {
			release.Run(t, examples, rkcy, "gen", "--proto", example.Name()+"/proto")
			pattern := "./" + example.Name() + "/..."
			if example.Name() == "recipes" { // their tests are in the test module, and use internal packages
				release.Run(t, examples, "go", "build", pattern)
				return
			}
			goTest(t, examples, pattern)
		})
	}
	t.Run("project", func(t *testing.T) {
		requireToday(t, project)
		release.Run(t, project, rkcy, "gen")
		goTest(t, project, "./...")
	})
	t.Run("page", func(t *testing.T) {
		childproc.Need(t, "npm")
		requireToday(t, project)
		release.Run(t, project, rkcy, "page") // it checks the page's types against today's client
	})
}

func goTest(t testing.TB, dir, pattern string) {
	t.Helper()
	args := []string{"test", "-count=1", "-vet=off", "-ldflags=-s", "-timeout=30m", pattern}
	if testing.Short() {
		args = append(args, "-short")
	}
	if out := release.Run(t, dir, "go", args...); !strings.Contains(out, "ok  \t") {
		t.Errorf("no test has run:\n%s", out)
	}
}

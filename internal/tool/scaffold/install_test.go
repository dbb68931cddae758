package scaffold

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// fakeVersion is the version under which the tests serve the checkout. It is constant, so that the build cache keeps
// the unchanged packages from one run to the next.
const fakeVersion = "v0.0.0-installtest"

// "go install", "rkcy new" and "make dev" need nothing but the module's zip file.
func TestInstall(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles the platform again")
	}
	childproc.Need(t, "npm")
	home := traversableDir(t)
	env := append(publishModule(t), "GOBIN="+home)
	inProject(t, home, env, "go", "install", modulePath+"/cmd/rkcy@"+fakeVersion)
	s := startDev(t, newLedger(t, home, env), env...)
	s.awaitReady()
	s.post("/v1/accounts", `{"id":"alice"}`, "alice")
	s.send(http.MethodGet, "/src/client.ts", "", "EdgeClient")
}

// publishModule serves the checkout as fakeVersion, and returns the environment in which the go command finds it.
func publishModule(t *testing.T) (env []string) {
	t.Helper()
	goEnv := func(name string) string { return strings.TrimSpace(inProject(t, root(t), nil, "go", "env", name)) }
	borrowModuleCache(t, goEnv("GOMODCACHE"))
	return []string{
		goFlags(), "GOPROXY=file://" + fileProxy(t) + "," + goEnv("GOPROXY"), "GONOPROXY=none", "GONOSUMDB=*",
		"GODEBUG=goindex=0", // the go command's index assumes that the files of a version never change
	}
}

// newLedger creates a project with the rkcy in home, checks that it depends on fakeVersion, and returns its directory.
func newLedger(t *testing.T, home string, env []string) string {
	t.Helper()
	inProject(t, home, env, "./rkcy", "new", "ledger")
	dir := filepath.Join(home, "ledger")
	if got := inProject(t, dir, env, "go", "list", "-m", modulePath); got != modulePath+" "+fakeVersion+"\n" {
		t.Errorf("the project depends on %s", got)
	}
	return dir
}

// checkoutFile implements zip.File.
type checkoutFile struct{ root, name string }

func (f checkoutFile) Path() string                 { return f.name }
func (f checkoutFile) Lstat() (fs.FileInfo, error)  { return os.Lstat(filepath.Join(f.root, f.name)) }
func (f checkoutFile) Open() (io.ReadCloser, error) { return os.Open(filepath.Join(f.root, f.name)) }

// fileProxy returns the directory of a module proxy whose fakeVersion has the files that Git does not ignore.
func fileProxy(t *testing.T) string {
	t.Helper()
	var files []zip.File
	names := inProject(t, root(t), nil, childproc.Need(t, "git"), "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	for name := range strings.SplitSeq(strings.TrimSuffix(names, "\x00"), "\x00") {
		file := checkoutFile{root(t), name}
		if _, err := file.Lstat(); err == nil { // its deletion may not be committed yet
			files = append(files, file)
		}
	}
	var archive bytes.Buffer
	goMod, err := os.ReadFile(filepath.Join(root(t), "go.mod"))
	if err := errors.Join(err, zip.Create(&archive, module.Version{Path: modulePath, Version: fakeVersion}, files)); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := compile.Write(filepath.Join(dir, modulePath, "@v"), []compile.File{
		{Name: "list", Content: fakeVersion + "\n"},
		{Name: fakeVersion + ".info", Content: `{"Version": "` + fakeVersion + `"}`},
		{Name: fakeVersion + ".mod", Content: string(goMod)},
		{Name: fakeVersion + ".zip", Content: archive.String()},
	}); err != nil {
		t.Fatal(err)
	}
	return dir
}

// borrowModuleCache lets the test put fakeVersion into the user's module cache. With a cache at another path, every
// dependency would be compiled again. It removes that version afterwards, and also first, in case a run was killed.
func borrowModuleCache(t *testing.T, cache string) {
	t.Helper()
	lock, err := os.Open(cache)
	if err == nil {
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX) // another checkout may run this test too
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(removeFakeVersion(cache), lock.Close()); err != nil {
			t.Error(err)
		}
	})
	if err := removeFakeVersion(cache); err != nil {
		t.Fatal(err)
	}
}

func removeFakeVersion(cache string) error {
	source := filepath.Join(cache, modulePath+"@"+fakeVersion)
	// The go command makes the directories read-only. If this fails, so does RemoveAll.
	_ = filepath.WalkDir(source, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		return os.Chmod(path, 0o700)
	})
	downloads := filepath.Join(cache, "cache", "download", modulePath, "@v")
	files, err := filepath.Glob(filepath.Join(downloads, fakeVersion+".*"))
	for _, path := range append(files, source) {
		err = errors.Join(err, os.RemoveAll(path))
	}
	list := filepath.Join(downloads, "list")
	if versions, missing := os.ReadFile(list); missing == nil {
		err = errors.Join(err, os.WriteFile(list, bytes.ReplaceAll(versions, []byte(fakeVersion+"\n"), nil), 0o600))
	}
	return err
}

// Package release gives tests the sources and programs of earlier releases, which it takes from the Git history.
//
// They are kept in the user's cache directory, so that all checkouts and runs share them. It is safe to delete it.
package release

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Release is a version from which users may upgrade.
type Release struct {
	Version string
	// Commit identifies it with or without a tag.
	Commit string
}

// All returns the releases, oldest first. This is the only list of them. Stored data must open from each.
func All() []Release {
	return []Release{
		{"0.1.0", "2e30bd6eb"},
		{"0.2.0", "c8c82032c"},
	}
}

// Latest returns the newest release. Programs, rolling upgrades and rollbacks are tested only from this one.
func Latest() Release {
	all := All()
	return all[len(all)-1]
}

// Checkout returns the root directory of today's code.
func Checkout(t testing.TB) string {
	t.Helper()
	return strings.TrimSpace(Run(t, ".", "go", "list", "-m", "-f", "{{.Dir}}", "github.com/rocketcycle/rocketcycle"))
}

// Source returns the root directory of the release's code. The caller must not change it.
func (r Release) Source(t testing.TB) string {
	t.Helper()
	return r.Cached(t, "source", func(dir string) {
		root := Checkout(t)
		if exec.CommandContext(t.Context(), "git", "-C", root, "cat-file", "-e", r.Commit+"^{commit}").Run() != nil {
			t.Fatalf("this clone lacks commit %s, which is release %s; run git fetch --unshallow", r.Commit, r.Version)
		}
		archive := filepath.Join(t.TempDir(), "source.tar")
		Run(t, root, "git", "archive", "-o", archive, r.Commit)
		if err := os.Mkdir(dir, 0o750); err != nil {
			t.Fatal(err)
		}
		Run(t, dir, "tar", "-x", "-f", archive)
	})
}

// Program returns the path of one of the release's programs, such as "examples/rpg".
func (r Release) Program(t testing.TB, pkg string) string {
	t.Helper()
	source := r.Source(t)
	return r.Cached(t, filepath.Base(pkg), func(path string) {
		Run(t, source, "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", path, "./"+pkg)
	})
}

// TestBinary returns the path of the test binary of a package in the release's test module, such as "faults". The package
// also gets one of today's files, which is in the working directory.
func (r Release) TestBinary(t testing.TB, pkg, file string) string {
	t.Helper()
	source := r.Source(t)
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return r.Cached(t, fmt.Sprintf("%s-%x.test", pkg, crc32.ChecksumIEEE(text)), func(path string) {
		overlay := filepath.Join(t.TempDir(), "overlay.json")
		replace := fmt.Appendf(nil, `{"Replace": {%q: %q}}`, filepath.Join(pkg, file), filepath.Join(Checkout(t), "test", pkg, file))
		if err := os.WriteFile(overlay, replace, 0o600); err != nil {
			t.Fatal(err)
		}
		Run(t, filepath.Join(source, "test"), "go", "test", "-c", "-overlay", overlay, "-vet=off", "-ldflags=-w", "-o", path, "./"+pkg)
	})
}

// Cached returns the path of a file or directory that depends only on the release. Unless the cache has it, Cached calls
// create with another path, which does not exist. A run that is interrupted therefore leaves no incomplete entry.
func (r Release) Cached(t testing.TB, name string, create func(path string)) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(cache, "rocketcycle", "releases", r.Commit, name)
	defer Lock(t, path+".lock")()
	if _, err := os.Stat(path); err == nil {
		return path
	} else if !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	partial := path + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		t.Fatal(err)
	}
	create(partial)
	if err := os.Rename(partial, path); err != nil {
		t.Fatal(err)
	}
	return path
}

// Lock waits until no other test or process has locked a file, which it creates if necessary.
func Lock(t testing.TB, path string) (unlock func()) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(errors.Join(err, file.Close()))
	}
	return func() { _ = file.Close() }
}

// Run runs a command in dir, and returns its standard output. If it fails, so does the test.
func Run(t testing.TB, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("in %s: %v: %v\n%s%s", dir, cmd, err, out, &stderr)
	}
	return string(out)
}

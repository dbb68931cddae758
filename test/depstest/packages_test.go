package depstest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	module = "github.com/rocketcycle/rocketcycle/"
	// root is the directory of the root module.
	root = "../.."
)

// pkg is a package as reported by go list. Imports and Deps exclude tests.
type pkg struct {
	ImportPath string
	Export     string
	GoFiles    []string
	CgoFiles   []string
	Imports    []string
	Deps       []string
	Dir        string
	ImportMap  map[string]string
	DepOnly    bool
}

// name returns the import path relative to the module.
func (p pkg) name() string { return strings.TrimPrefix(p.ImportPath, module) }

// within reports whether a package is one of the given packages or below one of them.
func within(name string, parents ...string) bool {
	return slices.ContainsFunc(parents, func(parent string) bool { return name == parent || strings.HasPrefix(name, parent+"/") })
}

// touch reads every directory of the repository. go test then treats the directories as inputs of
// the test, and discards its cached result when a file changes.
func touch(t *testing.T) {
	t.Helper()
	if err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && path != root &&
			(strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules" || path == filepath.Join(root, "build")) {
			return filepath.SkipDir
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// goList runs go list in a directory.
func goList(t *testing.T, dir string, args ...string) (packages []pkg) {
	t.Helper()
	touch(t)
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list", "-C", dir}, args...)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, stderr.String())
	}
	for decoder := json.NewDecoder(bytes.NewReader(out)); ; {
		var p pkg
		if err := decoder.Decode(&p); errors.Is(err, io.EOF) {
			return packages
		} else if err != nil {
			t.Fatal(err)
		}
		packages = append(packages, p)
	}
}

// list returns the packages of the module in dir.
func list(t *testing.T, dir string) []pkg {
	t.Helper()
	return goList(t, dir, "-e", "-json=ImportPath,GoFiles,CgoFiles,Imports,Deps", "./...")
}

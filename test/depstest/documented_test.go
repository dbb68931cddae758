package depstest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var exampleFunc = regexp.MustCompile(`(?m)^func Example`)

// Every public package has a package comment and an example.
func TestPublicPackagesAreDocumented(t *testing.T) {
	n := 0
	for _, p := range list(t, root) {
		name := p.name()
		if !strings.HasPrefix(name, "pkg/") || strings.Contains(name, "/internal/") {
			continue
		}
		n++
		dir := filepath.Join(root, name)
		doc, err := os.ReadFile(filepath.Join(dir, "doc.go"))
		if err != nil || !strings.HasPrefix(string(doc), "// Package "+filepath.Base(name)+" ") {
			t.Errorf("%s has no doc.go that starts with the package comment: %v", name, err)
		}
		examples, err := os.ReadFile(filepath.Join(dir, "example_test.go"))
		if err != nil || !exampleFunc.Match(examples) {
			t.Errorf("%s has no example in example_test.go: %v", name, err)
		}
	}
	if n < 12 {
		t.Errorf("found only %d public packages", n)
	}
}

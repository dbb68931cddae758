package depstest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var exampleFunc = regexp.MustCompile(`(?m)^func Example`)

// Every public package says what it is, and has an example that is compiled.
func TestPublicPackagesAreDocumented(t *testing.T) {
	n := 0
	for name := range list(t) {
		if !strings.HasPrefix(name, "pkg/") {
			continue
		}
		n++
		dir := filepath.Join("../../..", name)
		doc, err := os.ReadFile(filepath.Join(dir, "doc.go"))
		if err != nil || !strings.HasPrefix(string(doc), "// Package "+filepath.Base(name)+" ") {
			t.Errorf("%s has no doc.go that begins with what the package is: %v", name, err)
		}
		examples, err := os.ReadFile(filepath.Join(dir, "example_test.go"))
		if err != nil || !exampleFunc.Match(examples) {
			t.Errorf("%s has no example in example_test.go: %v", name, err)
		}
	}
	if n < 12 {
		t.Errorf("%d public packages only", n)
	}
}

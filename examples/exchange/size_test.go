package main

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// The README states the size of the server: all handwritten Go and .proto files, except for the bots and the tests.
func TestServerHasAtMost450Lines(t *testing.T) {
	generated, lines := regexp.MustCompile(`(?m)^// Code generated .* DO NOT EDIT\.$`), 0
	err := fs.WalkDir(os.DirFS("."), ".", func(name string, _ fs.DirEntry, err error) error {
		ext := path.Ext(name)
		if err != nil || ext != ".go" && ext != ".proto" || strings.HasSuffix(name, "_test.go") || path.Dir(name) == "bots" {
			return err
		}
		text, err := os.ReadFile(name)
		if !generated.Match(text) {
			lines += bytes.Count(text, []byte("\n"))
		}
		return err
	})
	if err != nil || lines == 0 || lines > 450 {
		t.Errorf("the server has %d lines: %v", lines, err)
	}
}

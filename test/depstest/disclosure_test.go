package depstest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// requestPaths lists the directories whose errors can reach an end user.
	requestPaths = []string{"internal/core", "internal/edge", "internal/txnclient", "internal/storage/query", "internal/storage/pg/pglist"}
	// staffOnly matches the files among them whose errors cannot.
	staffOnly = regexp.MustCompile(`/(mover\.go|storageapi/|devtoken/|datamodel/repair\.go)`)
	// withheld lists the codes with which an end user gets no message at all.
	withheld = []string{"Internal", "DataLoss", "Unavailable"}

	internals = regexp.MustCompile(`(?i:\b(partition|topic|processor|broker|journal|operator|platform file)s?\b)|` +
		`\bedge\.[a-z]|\bvisibility\.[a-z]|\bRoute\.[A-Z]|\(rkcy\.| --[a-z]|idempotency key %`)
)

// A message may name a setting, a flag or a part of the platform only within a staffnote.
func TestErrorsKeepInternalsInNotes(t *testing.T) {
	files, checked := token.NewFileSet(), 0
	visit := func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) < 2 {
			return true
		}
		from, code := selectorOf(call.Args[0])
		if from != "errcode" && from != "codes" || slices.Contains(withheld, code) {
			return true
		}
		checked++
		if text := publicText(call); internals.MatchString(text) {
			t.Errorf("%s: end users would read %q; move it into staffnote.New", files.Position(call.Pos()), internals.FindString(text))
		}
		return true
	}
	for _, dir := range requestPaths {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || staffOnly.MatchString(path) {
				return err
			}
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err == nil {
				ast.Inspect(file, visit)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if checked < 100 {
		t.Errorf("only %d errors were found", checked)
	}
}

// publicText returns the string literals in a call, except for those in its notes.
func publicText(call *ast.CallExpr) string {
	var text strings.Builder
	ast.Inspect(call, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			from, _ := selectorOf(n.Fun)
			return from != "staffnote"
		case *ast.BasicLit:
			text.WriteString(n.Value)
		}
		return true
	})
	return text.String()
}

// selectorOf returns both parts of an expression such as errcode.NotFound, or empty strings.
func selectorOf(e ast.Expr) (from, name string) {
	if s, ok := e.(*ast.SelectorExpr); ok {
		if id, ok := s.X.(*ast.Ident); ok {
			return id.Name, s.Sel.Name
		}
	}
	return "", ""
}

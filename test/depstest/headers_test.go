package depstest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"testing"
)

// hiddenSteps returns the statements in if and switch headers that do more than set variables by name:
// assignments to a field, to an element or through a pointer, increments, and calls made for their effect.
func hiddenSteps(file *ast.File) (steps []ast.Stmt) {
	for node := range ast.Preorder(file) {
		var init ast.Stmt
		switch n := node.(type) {
		case *ast.IfStmt:
			init = n.Init
		case *ast.SwitchStmt:
			init = n.Init
		case *ast.TypeSwitchStmt:
			init = n.Init
		}
		if init != nil && !onlySetsVariables(init) {
			steps = append(steps, init)
		}
	}
	return steps
}

func onlySetsVariables(s ast.Stmt) bool {
	assign, ok := s.(*ast.AssignStmt)
	if !ok || assign.Tok != token.DEFINE && assign.Tok != token.ASSIGN {
		return false
	}
	return !slices.ContainsFunc(assign.Lhs, func(target ast.Expr) bool {
		_, named := target.(*ast.Ident)
		return !named
	})
}

// A reader takes a header for a test, and overlooks a change of state in it.
func TestHeadersHideNoSteps(t *testing.T) {
	files := 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != root && (d.Name()[0] == '.' || d.Name() == "node_modules" || d.Name() == "build") {
			return fs.SkipDir
		}
		if d.IsDir() || filepath.Ext(path) != ".go" {
			return nil
		}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(file) {
			return err
		}
		files++
		for _, step := range hiddenSteps(file) {
			t.Errorf("%v: move this statement out of the header, to a line of its own", set.Position(step.Pos()))
		}
		return nil
	})
	if err != nil || files == 0 {
		t.Errorf("checked %d files: %v", files, err)
	}
}

func TestHiddenStepsAreFound(t *testing.T) {
	for statement, want := range map[string]int{
		"if err := f(); err != nil {}":      0,
		"if n, err = f(); err != nil {}":    0,
		"if x.n, err = f(); err != nil {}":  1,
		"if ok {} else if m[k] = 1; ok {}":  1,
		"if n -= 2; n == 0 {}":              1,
		"if x.load(); x.ready {}":           1,
		"switch n++; n {}":                  1,
		"switch *p = f(); v := x.(type) {}": 1,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() {"+statement+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(hiddenSteps(file)); got != want {
			t.Errorf("%s: found %d steps, want %d", statement, got, want)
		}
	}
}

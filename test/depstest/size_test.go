package depstest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Limits on the size of a type. A type that exceeds them holds too much state to reason about, and
// should be split into types that each own part of that state.
const (
	maxMethods = 50
	maxFields  = 25
)

// typeSizes counts the declared methods and fields of each type in a package. It skips tests and
// generated files.
func typeSizes(t *testing.T, p pkg) (methods, fields map[string]int) {
	t.Helper()
	methods, fields = map[string]int{}, map[string]int{}
	for _, name := range slices.Concat(p.GoFiles, p.CgoFiles) {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, p.name(), name), nil,
			parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if ast.IsGenerated(file) {
			continue
		}
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.FuncDecl:
				if n.Recv != nil {
					methods[firstIdent(n.Recv.List[0].Type)]++
				}
			case *ast.TypeSpec:
				switch body := n.Type.(type) {
				case *ast.StructType:
					fields[n.Name.Name] = max(fields[n.Name.Name], body.Fields.NumFields())
				case *ast.InterfaceType:
					methods[n.Name.Name] += body.Methods.NumFields()
				}
			}
		}
	}
	return methods, fields
}

// firstIdent returns the type name in a receiver such as *T or T[K].
func firstIdent(receiver ast.Expr) string {
	for node := range ast.Preorder(receiver) {
		if ident, ok := node.(*ast.Ident); ok {
			return ident.Name
		}
	}
	return ""
}

func TestTypesAreSmall(t *testing.T) {
	mostMethods, mostFields := 0, 0
	for _, p := range slices.Concat(list(t, root), list(t, "..")) {
		methods, fields := typeSizes(t, p)
		for name, n := range methods {
			if mostMethods = max(mostMethods, n); n > maxMethods {
				t.Errorf("%s.%s has %d methods; the limit is %d", p.name(), name, n, maxMethods)
			}
		}
		for name, n := range fields {
			if mostFields = max(mostFields, n); n > maxFields && !strings.HasSuffix(name, "Config") {
				t.Errorf("%s.%s has %d fields; the limit is %d", p.name(), name, n, maxFields)
			}
		}
	}
	if mostMethods == 0 || mostFields == 0 {
		t.Error("found no methods or no fields")
	}
}

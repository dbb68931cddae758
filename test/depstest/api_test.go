package depstest

import (
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite testdata/api.txt")

const listing = "testdata/api.txt"

// publicPackages loads the types of the packages in pkg/.
func publicPackages(t *testing.T) (loaded []*types.Package) {
	t.Helper()
	packages := goList(t, root, "-deps", "-export", "-json=ImportPath,Export", "./pkg/...")
	exports := map[string]string{}
	for _, p := range packages {
		exports[p.ImportPath] = p.Export
	}
	compiled := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	for _, p := range packages {
		if !strings.HasPrefix(p.ImportPath, module+"pkg/") || strings.Contains(p.ImportPath, "/internal/") {
			continue
		}
		imported, err := compiled.Import(p.ImportPath)
		if err != nil {
			t.Fatal(err)
		}
		loaded = append(loaded, imported)
	}
	return loaded
}

// features returns one line for each exported constant, variable, function, type, field and method
// of a package, in the style of the Go distribution's api/*.txt. The qualify function formats the
// names of other packages in those lines.
func features(p *types.Package, qualify types.Qualifier) (lines []string) {
	format := func(t types.Type) string {
		return types.TypeString(t, func(other *types.Package) string {
			if other == p {
				return ""
			}
			return qualify(other)
		})
	}
	add := func(layout string, args ...any) {
		lines = append(lines, strings.TrimPrefix(p.Path(), module)+", "+fmt.Sprintf(layout, args...))
	}
	for _, name := range p.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		switch o := p.Scope().Lookup(name).(type) {
		case *types.Const:
			add("const %s %s = %s", name, format(o.Type()), o.Val().ExactString())
		case *types.Var:
			add("var %s %s", name, format(o.Type()))
		case *types.Func:
			add("func %s%s", name, strings.TrimPrefix(format(o.Type()), "func"))
		case *types.TypeName:
			typeFeatures(o, format, add)
		}
	}
	return lines
}

// typeFeatures adds the lines for a type and its members, including promoted ones.
func typeFeatures(o *types.TypeName, format func(types.Type) string, add func(string, ...any)) {
	name := o.Name()
	if alias, ok := o.Type().(*types.Alias); ok {
		add("type %s = %s", name, format(alias.Rhs()))
		return
	}
	switch underlying := o.Type().Underlying().(type) {
	case *types.Struct:
		add("type %s struct", format(o.Type()))
		for _, f := range exportedFields(underlying) {
			if f.Embedded() {
				add("type %s struct, embedded %s", name, format(f.Type()))
			} else {
				add("type %s struct, %s %s", name, f.Name(), format(f.Type()))
			}
		}
	case *types.Interface:
		add("type %s interface", format(o.Type()))
		for m := range underlying.Methods() {
			add("type %s interface, %s%s", name, m.Name(), strings.TrimPrefix(format(m.Type()), "func"))
		}
	default:
		add("type %s %s", format(o.Type()), format(underlying))
	}
	onValue := types.NewMethodSet(o.Type())
	for m := range types.NewMethodSet(types.NewPointer(o.Type())).Methods() {
		if !m.Obj().Exported() {
			continue
		}
		receiver := name
		if onValue.Lookup(nil, m.Obj().Name()) == nil {
			receiver = "*" + name
		}
		add("method (%s) %s%s", receiver, m.Obj().Name(), strings.TrimPrefix(format(m.Type()), "func"))
	}
}

// exportedFields returns the exported fields of s, including those promoted from unexported
// embedded structs.
func exportedFields(s *types.Struct) (fields []*types.Var) {
	for f := range s.Fields() {
		t := f.Type()
		if pointer, ok := t.(*types.Pointer); ok {
			t = pointer.Elem()
		}
		if f.Exported() {
			fields = append(fields, f)
		} else if inner, ok := t.Underlying().(*types.Struct); ok && f.Embedded() {
			fields = append(fields, exportedFields(inner)...)
		}
	}
	return fields
}

func TestAPIMatchesListing(t *testing.T) {
	var got []string
	for _, p := range publicPackages(t) {
		got = append(got, features(p, (*types.Package).Name)...)
	}
	slices.Sort(got)
	if *update {
		if err := os.WriteFile(listing, []byte(strings.Join(got, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(listing)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Split(strings.TrimSpace(string(text)), "\n")
	for _, line := range want {
		if !slices.Contains(got, line) {
			t.Errorf("- %s", line)
		}
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			t.Errorf("+ %s", line)
		}
	}
	if t.Failed() {
		t.Log("the public API has changed; if that is intended, run: go test -C test ./depstest -run TestAPIMatchesListing -update")
	}
}

var internalType = regexp.MustCompile(regexp.QuoteMeta(module) + `internal/`)

// leaks returns the exported declarations of a package that refer to a type from an internal
// package.
func leaks(p *types.Package) []string {
	return slices.DeleteFunc(features(p, (*types.Package).Path), func(line string) bool { return !internalType.MatchString(line) })
}

// The public API must not refer to types from internal packages. Applications cannot import those
// packages, so they could not name such a type.
func TestAPIMentionsNoInternalType(t *testing.T) {
	for _, p := range publicPackages(t) {
		for _, line := range leaks(p) {
			t.Errorf("%s", line)
		}
	}
}

// onePackage is an importer that knows a single package.
type onePackage struct{ *types.Package }

func (o onePackage) Import(string) (*types.Package, error) { return o.Package, nil }

func TestLeaksFindsInternalTypes(t *testing.T) {
	check := func(path, source string, imports *types.Package) *types.Package {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "x.go", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		p, err := (&types.Config{Importer: onePackage{imports}}).Check(module+path, files, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	hidden := check("internal/hidden", "package hidden; type T int", nil)
	for source, want := range map[string]int{
		"func F(map[string][]hidden.T) {}":                       1,
		"func F[X hidden.T]() {}":                                1,
		"const C = hidden.T(1)":                                  1,
		"var V *hidden.T":                                        1,
		"type A = hidden.T":                                      1,
		"type S struct{ F func() hidden.T }":                     1,
		"type S struct{ hidden.T }":                              1,
		"type S struct{ *s }; type s struct{ F hidden.T }":       1,
		"type I interface{ M(hidden.T) }":                        1,
		"type S struct{}; func (*S) M() (t hidden.T) { return }": 1,
		"type S struct{ f hidden.T }; func (S) m(hidden.T) {}":   0,
		"func f(hidden.T) {}; func F() { var t hidden.T; f(t) }": 0,
	} {
		p := check("pkg/public", `package public; import "`+hidden.Path()+`"; `+source, hidden)
		if got := leaks(p); len(got) != want {
			t.Errorf("%s: got %q, want %d leaks", source, got, want)
		}
	}
}

package depstest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// All code, including the tests, must type-check on the platforms that we do not develop on. "go vet" would need a
// C compiler for each of them, because of the Kafka client. This test leaves the names from C unchecked instead.
func TestTypesCheckOnOtherPlatforms(t *testing.T) {
	if testing.Short() {
		t.Skip("parses every dependency for each platform")
	}
	for _, platform := range []string{"darwin/arm64", "darwin/amd64", "linux/arm64"} {
		t.Run(platform, func(t *testing.T) {
			system, arch, _ := strings.Cut(platform, "/")
			t.Setenv("GOOS", system)
			t.Setenv("GOARCH", arch)
			t.Setenv("CGO_ENABLED", "1")
			for _, dir := range []string{root, filepath.Join(root, "test")} {
				c := typeChecker{files: token.NewFileSet(), sizes: types.SizesFor("gc", arch), checked: map[string]*types.Package{}}
				// The list has each package after its dependencies.
				for _, p := range goList(t, dir, "-deps", "-test", "-json=ImportPath,Dir,GoFiles,CgoFiles,ImportMap,DepOnly", "./...") {
					for _, err := range c.check(p) {
						t.Error(err)
					}
				}
			}
		})
	}
}

// typeChecker checks packages from their sources.
type typeChecker struct {
	files   *token.FileSet
	sizes   types.Sizes
	checked map[string]*types.Package
}

// check returns the errors in a package whose imports have been checked. Of a dependency, it reads only the declarations.
func (c typeChecker) check(p pkg) (errs []error) {
	if p.ImportPath == "unsafe" {
		c.checked[p.ImportPath] = types.Unsafe
		return nil
	}
	if strings.HasSuffix(p.ImportPath, ".test") { // the generated main package of a test
		return nil
	}
	var files []*ast.File
	for _, name := range slices.Concat(p.GoFiles, p.CgoFiles) {
		file, err := parser.ParseFile(c.files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return []error{err}
		}
		files = append(files, file)
	}
	config := types.Config{
		FakeImportC: true, IgnoreFuncBodies: p.DepOnly, Sizes: c.sizes,
		Importer: importerOf{p, c.checked},
		Error: func(err error) {
			// A constant that the Kafka client takes from C has neither a type nor a value here.
			fromC := strings.Contains(err.Error(), "constant unknown") || strings.Contains(err.Error(), "duplicate key unknown")
			if !p.DepOnly && !fromC {
				errs = append(errs, err)
			}
		},
	}
	path, _, _ := strings.Cut(p.ImportPath, " ") // a variant for a test has a suffix
	c.checked[p.ImportPath], _ = config.Check(path, c.files, files, nil)
	return errs
}

// importerOf resolves the imports of one package.
type importerOf struct {
	pkg     pkg
	checked map[string]*types.Package
}

func (i importerOf) Import(path string) (*types.Package, error) {
	if variant, ok := i.pkg.ImportMap[path]; ok {
		path = variant
	}
	if p := i.checked[path]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("%s has not been checked", path)
}

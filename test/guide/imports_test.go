package guide

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// qualified matches a use of a package, and captures its name. It also matches a variable's field or method.
	qualified    = regexp.MustCompile(`(?:^|[^\w.])([a-z]\w*)\.[A-Z]`)
	majorVersion = regexp.MustCompile(`/v\d+$`)
)

// importsSection is the heading under which a page lists the imports of its snippets.
const importsSection = "Imports"

// A reader who opens only one page finds the import path of each package that its Go snippets use.
func TestPagesShowTheirImports(t *testing.T) {
	public, uses := publicPackages(t), 0
	for _, page := range pages(t) {
		if page == "README.md" { // it shows the idea, and is not meant to be copied
			continue
		}
		text := string(must(os.ReadFile(filepath.Join(root, page))))
		for _, f := range Fences(t, page) {
			var imports map[string]string
			switch {
			case f.Language == "go" && f.Path != "":
				imports = importsOf(t, f.Path)
			case f.Language == "diff":
				imports = public
			}
			for _, m := range qualified.FindAllStringSubmatch(strings.Join(f.Text, "\n"), -1) {
				want, isPackage := imports[m[1]]
				if !isPackage {
					continue
				}
				if m[1] == "pb" { // the reader's own generated package
					want = `pb "example.com/NAME/proto/NAME/v1"`
				}
				uses++
				if !strings.Contains(text, want) {
					t.Errorf("%v: add %s to the page's section %q", f, want, importsSection)
				}
			}
		}
	}
	if uses < 100 {
		t.Errorf("found only %d uses of packages", uses)
	}
}

// importsOf returns the quoted paths of a Go file's imports, by name.
func importsOf(t *testing.T, name string) map[string]string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.ImportsOnly)
	if err != nil {
		t.Fatal(err)
	}
	imports := map[string]string{}
	for _, spec := range file.Imports {
		local := path.Base(majorVersion.ReplaceAllString(strings.Trim(spec.Path.Value, `"`), ""))
		if spec.Name != nil {
			local = spec.Name.Name
		}
		imports[local] = spec.Path.Value
	}
	return imports
}

// publicPackages returns the quoted paths of the packages in pkg, by name. A diff has no file that would list them.
func publicPackages(t *testing.T) map[string]string {
	t.Helper()
	packages := map[string]string{}
	for _, pattern := range []string{"pkg/*/doc.go", "pkg/*/*/doc.go"} {
		for _, doc := range must(fs.Glob(os.DirFS(root), pattern)) {
			packages[path.Base(path.Dir(doc))] = `"github.com/rocketcycle/rocketcycle/` + path.Dir(doc) + `"`
		}
	}
	return packages
}

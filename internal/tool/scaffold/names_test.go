package scaffold

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/compiler/protogen"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
)

// Building a project takes a minute, so this test only compares identifiers. TestNew builds one.
func TestTemplatesUseGeneratedNames(t *testing.T) {
	var tables []importer.Table
	for _, name := range []string{"b2b_orders", "new_b2b_order", "s3objects", "payments", "payment_requests", "type", "select"} {
		tables = append(tables, importer.Table{Table: &catalog.Table{
			Schema: "public", Name: name, Found: true, Kind: "r", Encoding: "UTF8",
			Columns: []catalog.Column{{Name: "i18n_id", Type: "integer", NotNull: true}},
			Indexes: []catalog.Index{{Columns: []string{"i18n_id"}, Primary: true, Unique: true, Valid: true, Immediate: true}},
		}})
	}
	messages := importer.Decide(tables, importer.Choices{})
	imported, err := importer.Config{Protos: "proto", Out: importedFile}.File(t.Context(), messages, "example.com/app")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{
		"b2b", "k8s-ops", "shop-2", "shop-2go", "v1", "func", "stream", "option", "select", "account", "platform", "txn", "new",
	} {
		for _, withTables := range []bool{false, true} {
			p, err := newProject(t.Context(), name, "example.com/app", t.TempDir(), root(t))
			if err != nil {
				t.Fatal(err)
			}
			if withTables {
				p.addTables(messages)
				p.imported = []compile.File{{Name: "proto/" + imported.Name, Content: imported.Content}}
			}
			checkNames(t, p)
		}
	}
}

// checkNames checks that the generated code declares each name that a project's Go files take from it.
func checkNames(t *testing.T, p *project) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", p.Name, err)
		}
	}
	files, err := p.files()
	must(err)
	must(compile.Write(p.dir, append(files, p.imported...)))
	_, err = platformfile.Load(filepath.Join(p.dir, "platform.yaml"))
	must(err)
	protos := filepath.Join(p.dir, "proto")
	names, err := compile.Find(protos, ".proto")
	must(err)
	request, err := compile.Compile(t.Context(), []string{protos}, names...)
	must(err)
	declared := map[string]bool{}
	generated, err := compile.Function(relative, func(plugin *protogen.Plugin) error {
		for _, f := range plugin.Files {
			for _, m := range f.Messages {
				declared[m.GoIdent.GoName] = true
			}
			for _, s := range f.Services {
				declared["New"+s.GoName+"Client"] = true // by protoc-gen-go-grpc
			}
		}
		return codegen.Generate(plugin)
	})(t.Context(), request)
	must(err)
	declaration := regexp.MustCompile(`(?m)^(?:func|type|const|var) (\w+)`)
	for _, f := range generated {
		for _, match := range declaration.FindAllStringSubmatch(f.Content, -1) {
			declared[match[1]] = true
		}
	}
	use, uses := regexp.MustCompile(`\b(?:importedv1|`+p.GoPackage+`)\.(\w+)`), 0
	for _, f := range files {
		if !strings.HasSuffix(f.Name, ".go") {
			continue
		}
		for _, match := range use.FindAllStringSubmatch(f.Content, -1) {
			uses++
			if !declared[match[1]] {
				t.Errorf("%s: %s uses %s, which is not generated", p.Name, f.Name, match[0])
			}
		}
	}
	if uses == 0 {
		t.Errorf("%s: no file uses the generated code", p.Name)
	}
}

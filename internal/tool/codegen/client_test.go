package codegen_test

import (
	"errors"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

const (
	root      = "../../.."
	rpgProtos = root + "/examples/rpg/proto"
)

// The exported files compile with nothing but the well-known types.
func TestProtosAreSelfContained(t *testing.T) {
	files, err := codegen.Protos(t.Context(), rpgProtos)
	if err != nil {
		t.Fatal(err)
	}
	sources, names := map[string]string{}, []string{}
	for _, f := range files {
		sources[f.Name], names = f.Content, append(names, f.Name)
	}
	compiler := protocompile.Compiler{
		Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{
			Accessor: protocompile.SourceAccessorFromMap(sources),
		}),
	}
	if _, err := compiler.Compile(t.Context(), names...); err != nil {
		t.Error(err)
	}
	for name, want := range map[string]string{
		"rpg/v1/edge.proto":              "service RpgService",
		"rkcy/edge/v1/call.proto":        "// CallService carries",
		"rkcy/admin/v1/admin.proto":      "service TransactionService",
		"google/rpc/error_details.proto": "message ErrorInfo",
	} {
		if !strings.Contains(sources[name], want) {
			t.Errorf("%s lacks %q", name, want)
		}
	}
	if slices.Contains(names, "google/protobuf/any.proto") || slices.Contains(names, "rkcy/edge/v1/tunnel.proto") {
		t.Errorf("unnecessary files in %v", names)
	}
}

func TestCompositeKeysAreDeclaredForTypeScript(t *testing.T) {
	dir := root + "/test/internal/apps"
	names, err := compile.Find(dir, ".proto")
	if err != nil {
		t.Fatal(err)
	}
	request, err := compile.Compile(t.Context(), []string{dir}, names...)
	if err != nil {
		t.Fatal(err)
	}
	var files []compile.File
	for _, name := range names {
		files = append(files, compile.File{Name: strings.TrimSuffix(name, ".proto") + "_pb.ts"})
	}
	codegen.DeclareKeyColumns(request, files)
	const columns = `"team.v1.Member": { "org": string; "user": string };`
	if !slices.ContainsFunc(files, func(f compile.File) bool { return strings.Contains(f.Content, columns) }) {
		t.Errorf("no file declares %s: %v", columns, files)
	}
}

// Every relative import of the generated TypeScript names another generated file.
func TestTypeScriptImportsResolve(t *testing.T) {
	_, noNode := exec.LookPath("node")
	_, noPlugin := os.Stat(root + "/node_modules/.bin/protoc-gen-es")
	if err := errors.Join(noNode, noPlugin); err != nil {
		t.Skipf("needs Node.js and npm ci in the repository's root: %v", err)
	}
	files, err := codegen.TypeScript(t.Context(), root+"/test/internal/apps", root+"/does/not/exist")
	if err != nil {
		t.Fatal(err)
	}
	const columns = `"team.v1.Member": { "org": string; "user": string };`
	if !slices.ContainsFunc(files, func(f compile.File) bool { return strings.Contains(f.Content, columns) }) {
		t.Errorf("no file declares %s", columns)
	}
	relative := 0
	for _, f := range files {
		for _, match := range regexp.MustCompile(`(?m)^(?:import|export|}) .*from "(.*)";$`).FindAllStringSubmatch(f.Content, -1) {
			if regexp.MustCompile(`^(@bufbuild/protobuf|@connectrpc/connect|react$)`).MatchString(match[1]) {
				continue
			}
			relative++
			target := path.Join(path.Dir(f.Name), match[1]) // without a tsconfig.json, imports name the files themselves
			if !slices.ContainsFunc(files, func(f compile.File) bool { return f.Name == target }) {
				t.Errorf("%s imports %s, which is not generated", f.Name, match[1])
			}
		}
		if !codegen.TypeScriptOutput.Generated(f.Name, f.Content) {
			t.Errorf("%s would not be detected as a leftover", f.Name)
		}
	}
	if relative < 5 {
		t.Errorf("only %d relative imports", relative)
	}
}

func TestTypeScriptNamesMissingTool(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if _, err := codegen.TypeScript(t.Context(), rpgProtos, dir); err == nil || !strings.Contains(err.Error(), "install Node.js") {
		t.Errorf("without Node.js: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "node"), nil, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := codegen.TypeScript(t.Context(), rpgProtos, dir); err == nil ||
		!strings.Contains(err.Error(), "npm install --save-dev @bufbuild/protoc-gen-es") {
		t.Errorf("without the plugin: %v", err)
	}
}

package scaffold

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// The export follows the project's files, and never touches files that it did not write. Nothing here needs
// Node.js.
func TestGenExport(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "")
	const start = `syntax = "proto3"; package a; option go_package = "example.com/a/proto"; `
	if err := compile.Write(".", []compile.File{
		{Name: "go.mod", Content: "module example.com/a\n"},
		{Name: "proto/a.proto", Content: start + "message A {}"},
		{Name: "proto/b.proto", Content: start + "message B {}"},
		{Name: "api/mine.proto", Content: start},
	}); err != nil {
		t.Fatal(err)
	}
	gen := func(want string, flags ...string) {
		t.Helper()
		if err := execute(t, []string{"gen"}, flags); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Fatalf("%v: %v, want %q", flags, err, want)
		}
	}
	exist := func(want map[string]bool) {
		t.Helper()
		for name, want := range want {
			if _, err := os.Stat(name); (err == nil) != want {
				t.Errorf("%s: %v, want it to exist: %v", name, err, want)
			}
		}
	}
	gen("choose a directory outside it", "--export", "proto")
	gen("choose a directory outside it", "--export", "./proto/new/api")
	gen("install Node.js", "--typescript", "web")
	gen("new/a.proto is missing", "--export", "new", "--verify")
	exist(map[string]bool{"proto/a.pb.go": false, "new": false})
	gen("", "--export", "api")
	gen("", "--export", "api", "--verify")
	exist(map[string]bool{"api/b.proto": true, "api/rkcy/edge/v1/push.proto": true})
	if err := os.Remove("proto/b.proto"); err != nil {
		t.Fatal(err)
	}
	gen("", "--export", "api")
	exist(map[string]bool{"api/a.proto": true, "api/b.proto": false, "api/mine.proto": true})
}

func TestGenIgnoresWhatEditorsAndGitLeave(t *testing.T) {
	t.Chdir(t.TempDir())
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const start = "syntax = \"proto3\";\npackage a;\nimport \"rkcy/v1/options.proto\";\noption go_package = \"example.com/a/proto\";\n"
	const a = start + "/* An A\n * has an id. */\nmessage A {\n  option (rkcy.v1.concern) = {};\n" +
		"  string id = 1 [(rkcy.v1.field).key = true];\n}\n"
	must(compile.Write(".", []compile.File{
		{Name: "go.mod", Content: "module example.com/a\n"},
		{Name: "proto/a.proto", Content: a},
		{Name: "proto/b.proto", Content: start + "message B {}\n"},
		{Name: "proto/._a.proto", Content: "\x00\x05\x16\x07"},
		{Name: "proto/.history/a.proto", Content: a},
	}))
	for _, lock := range []string{"proto/.#a.proto", "proto/.#a.pb.go"} {
		must(os.Symlink("anna@host.1234", lock))
	}
	must(execute(t, []string{"gen"}, []string{"--export", "api"}))

	names, err := compile.Find(".", "")
	must(err)
	for _, name := range names {
		text, err := os.ReadFile(name)
		must(err)
		must(os.WriteFile(name, []byte("\uFEFF"+strings.ReplaceAll(string(text), "\n", "\r\n")), 0o600))
	}
	must(execute(t, []string{"gen"}, []string{"--export", "api", "--verify"}))

	// Comments reach the OpenAPI documents as strings, in which Git would not convert them back.
	request, err := compile.Compile(t.Context(), []string{"proto"}, "a.proto")
	must(err)
	if info := request.GetProtoFile()[len(request.GetProtoFile())-1].GetSourceCodeInfo().String(); strings.Contains(info, `\r`) {
		t.Errorf("a comment has a carriage return: %s", info)
	}
	must(os.Remove("proto/b.proto"))
	must(execute(t, []string{"gen"}, nil))
	if _, err := os.Stat("proto/b.pb.go"); err == nil {
		t.Error("a leftover file with CRLF was not removed")
	}
}

// Without the attribute, a clone with core.autocrlf has a makefile and scripts that do not run.
func TestRepositoriesAreCheckedOutWithLF(t *testing.T) {
	for _, name := range []string{"template/gitattributes.tmpl", root(t) + "/.gitattributes"} {
		if text, err := os.ReadFile(name); err != nil || !strings.Contains(string(text), "\n* text=auto eol=lf\n") {
			t.Errorf("%s does not set the line endings: %v", name, err)
		}
	}
}

// A front end that "rkcy gen --typescript" has written to follows the .proto files from then on, wherever it is.
func TestGenRemembersTypeScriptClients(t *testing.T) {
	childproc.Need(t, "node")
	packages := filepath.Join(root(t), "node_modules")
	if _, err := os.Stat(packages); err != nil {
		t.Skipf("needs npm ci in the repository's root: %v", err)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	const start = `syntax = "proto3"; package a; option go_package = "example.com/a/proto"; `
	must(compile.Write(dir, []compile.File{
		{Name: "server/go.mod", Content: "module example.com/a\n"},
		{Name: "server/proto/a.proto", Content: start + "message A {}"},
	}))
	must(os.Symlink(packages, filepath.Join(dir, "node_modules")))
	t.Chdir(filepath.Join(dir, "server"))
	must(execute(t, []string{"gen"}, []string{"--typescript", filepath.Join(dir, "site/gen")}))
	if dirs, err := listedClients(); err != nil || !slices.Equal(dirs, []string{"../site/gen"}) {
		t.Fatalf("the list has %q, %v", dirs, err)
	}

	// This is the step of "rkcy dev".
	step := &cobra.Command{}
	step.SetContext(t.Context())
	must(os.WriteFile("proto/a.proto", []byte(start+"message A {} message Added {}"), 0o600))
	must(regenerate(step))
	if types, err := os.ReadFile("../site/gen/a_pb.ts"); err != nil || !strings.Contains(string(types), "AddedSchema") {
		t.Errorf("the types lack the new message: %v", err)
	}

	// Someone who works only on the server has not installed the front end's packages.
	must(os.Remove(filepath.Join(dir, "node_modules")))
	must(execute(t, []string{"gen"}, []string{"--verify"}))
}

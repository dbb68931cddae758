package codegen_test

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// These tests import the golden files, so they cannot run, even with -update, if the golden files
// do not compile. In that case, regenerate the files with "go run ./internal/tool/protogen all".
var update = flag.Bool("update", false, "write the golden files")

const golden = "testdata/golden"

func generate(t *testing.T, dir string, names ...string) ([]compile.File, error) {
	t.Helper()
	request, err := compile.Compile(context.Background(), []string{dir}, names...)
	if err != nil {
		t.Fatal(err)
	}
	return compile.Function("paths=source_relative", codegen.Generate)(context.Background(), request)
}

func TestGolden(t *testing.T) {
	names, err := compile.Find(golden, ".proto")
	if err != nil {
		t.Fatal(err)
	}
	if len(names) < 7 {
		t.Fatalf("found %v only", names)
	}
	files, err := generate(t, golden, names...)
	if err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := compile.Write(golden, files); err != nil {
			t.Fatal(err)
		}
	}
	generated := map[string]bool{}
	for _, f := range files {
		generated[filepath.Join(golden, f.Name)] = true
		want, err := os.ReadFile(filepath.Join(golden, f.Name))
		if err != nil {
			t.Error(err)
		} else if string(want) != f.Content {
			t.Errorf("%s differs from what is generated (go test ./internal/tool/codegen -update writes it):\n%s",
				f.Name, firstDifference(string(want), f.Content))
		}
	}
	have, err := filepath.Glob(golden + "/*/*.rkcy.*")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range have {
		if !generated[name] {
			t.Errorf("%s is left over", name)
		}
	}
}

func firstDifference(want, got string) string {
	w, g := strings.Split(want, "\n"), strings.Split(got, "\n")
	for i := range w {
		if i >= len(g) || w[i] != g[i] {
			return "golden: " + w[i] + "\n   now: " + strings.Join(g[i:min(i+1, len(g))], "")
		}
	}
	return "more lines than before"
}

// A file's output does not depend on the order of the input files, or on which other files are
// generated.
func TestGenerateOneByOne(t *testing.T) {
	names, err := compile.Find(golden, ".proto")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		files, err := generate(t, golden, name)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		for _, f := range files {
			if want, err := os.ReadFile(filepath.Join(golden, f.Name)); err != nil || string(want) != f.Content {
				t.Errorf("%s differs when it is generated alone (%v)", f.Name, err)
			}
		}
	}
}

// The plugin binary produces the same output as the in-process generator.
func TestPluginProgram(t *testing.T) {
	program := childproc.Build(t, "cmd/protoc-gen-rkcy")
	request, err := compile.Compile(t.Context(), []string{golden}, "plain/plain.proto")
	if err != nil {
		t.Fatal(err)
	}
	files, err := compile.Program(program, "paths=source_relative,wire=false")(t.Context(), request)
	if err != nil || len(files) != 2 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	for _, f := range files {
		if want, err := os.ReadFile(filepath.Join(golden, f.Name)); err != nil || string(want) != f.Content {
			t.Errorf("%s differs when the program makes it (%v)", f.Name, err)
		}
	}
}

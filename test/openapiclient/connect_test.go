package openapiclient

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// exportAPI does what rkcy gen --export does for the game, and returns the directory and the names of the files.
func exportAPI(t *testing.T) (api string, names []string) {
	t.Helper()
	files, err := codegen.Protos(t.Context(), "../../examples/rpg/proto")
	if err != nil {
		t.Fatal(err)
	}
	api = t.TempDir()
	if err := compile.Write(api, files); err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		names = append(names, f.Name)
	}
	return api, names
}

// playOverConnect runs protoc and Connect's Python plugins on the output of rkcy gen --export, and plays the game
// with the result. lib is the directory of Python packages, and url is the edge's.
func playOverConnect(t *testing.T, lib, url string) {
	t.Helper()
	api, files := exportAPI(t)
	dir := t.TempDir()
	out := filepath.Join(dir, "gen")
	if err := os.Mkdir(out, 0o700); err != nil {
		t.Fatal(err)
	}
	args := []string{"-m", "grpc_tools.protoc", "-I", api}
	for _, name := range []string{"py", "connectrpc"} {
		args = append(args, "--plugin="+filepath.Join(lib, "bin", "protoc-gen-"+name), "--"+name+"_out="+out)
	}
	python(t, lib, append(args, files...)...)
	t.Log(python(t, lib+string(os.PathListSeparator)+dir, recipes+"/play_connect.py", url))
}

package clientgen

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// typeScriptParameter makes protoc-gen-es write TypeScript whose imports resolve both in Node.js and in bundlers.
const typeScriptParameter = "target=ts,import_extension=js"

// TypeScript returns the TypeScript types for the .proto files in protoDir and for their imports, so that the
// result depends only on @bufbuild/protobuf. outDir is the directory for which they are intended; it selects the
// installation of protoc-gen-es, and need not exist.
func TypeScript(ctx context.Context, protoDir, outDir string) ([]compile.File, error) {
	plugin, err := findPlugin(outDir)
	if err != nil {
		return nil, err
	}
	request, err := compileWithImports(ctx, protoDir)
	if err != nil {
		return nil, err
	}
	files, err := compile.Program(plugin, typeScriptParameter)(ctx, request)
	for i := range files {
		files[i].Content = header + files[i].Content
	}
	return files, err
}

// findPlugin returns the path of protoc-gen-es. Like Node.js, it searches the node_modules of dir and of its
// parents.
func findPlugin(dir string) (string, error) {
	if _, err := exec.LookPath("node"); err != nil {
		return "", errors.New("node is not in PATH; install Node.js 20 or newer to generate TypeScript")
	}
	at, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	for {
		if path, err := exec.LookPath(filepath.Join(at, "node_modules", ".bin", "protoc-gen-es")); err == nil {
			return path, nil
		}
		parent := filepath.Dir(at)
		if parent == at { // later versions of the plugin need Node.js 22
			return "", fmt.Errorf(
				"protoc-gen-es is not in the node_modules of %s or of its parents; run this command next to your package.json: "+
					"npm install --save-dev @bufbuild/protoc-gen-es@2.13", dir)
		}
		at = parent
	}
}

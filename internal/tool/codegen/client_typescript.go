package codegen

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/clients/typescript"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// typeScriptParameter makes protoc-gen-es write TypeScript whose imports resolve both in Node.js and in bundlers.
const typeScriptParameter = "target=ts,import_extension=js"

// TypeScript returns the TypeScript client, in rkcy/client, and the types for the .proto files in protoDir, for those
// of the client, and for their imports. outDir is the directory for which they are intended; it selects the
// installation of protoc-gen-es, and need not exist.
func TypeScript(ctx context.Context, protoDir, outDir string) ([]compile.File, error) {
	plugin, err := findPlugin(outDir)
	if err != nil {
		return nil, err
	}
	client, protos, err := clientFiles()
	if err != nil {
		return nil, err
	}
	request, err := compileWithImports(ctx, protoDir, protos...)
	if err != nil {
		return nil, err
	}
	files, err := compile.Program(plugin, typeScriptParameter)(ctx, request)
	files = append(files, client...)
	for i := range files {
		files[i].Content = clientHeader + files[i].Content
	}
	return files, err
}

// typesImport matches an import of generated types in the client's source.
var typesImport = regexp.MustCompile(`"\./gen/(\S+)_pb\.js"`)

// clientFiles returns the source of the client, and the .proto files whose types it imports.
func clientFiles() (files []compile.File, protos []string, err error) {
	entries, err := fs.ReadDir(typescript.Sources, "src")
	if err != nil {
		return nil, nil, err
	}
	for _, entry := range entries {
		text, err := typescript.Sources.ReadFile("src/" + entry.Name())
		if err != nil {
			return nil, nil, err
		}
		for _, match := range typesImport.FindAllStringSubmatch(string(text), -1) {
			protos = append(protos, match[1]+".proto")
		}
		// The project may have other compiler options than the client, and need not have React. Its own calls are still checked.
		content := "// @ts-nocheck\n" + strings.ReplaceAll(string(text), `"./gen/`, `"../../`)
		files = append(files, compile.File{Name: "rkcy/client/" + entry.Name(), Content: content})
	}
	slices.Sort(protos)
	return files, slices.Compact(protos), nil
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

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

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/clients/typescript"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// typeScriptParameter, followed by an extension, configures protoc-gen-es. Erasable syntax has objects instead of enums,
// which neither Node.js nor Vite's template accepts.
const typeScriptParameter = "target=ts,erasable_syntax=true,import_extension="

// TypeScript returns the TypeScript client, in rkcy/client, and the types for the .proto files in protoDir, for those
// of the client, and for their imports. outDir is the directory for which they are intended; it selects the
// installation of protoc-gen-es and the style of imports, and need not exist.
func TypeScript(ctx context.Context, protoDir, outDir string) ([]compile.File, error) {
	outDir, err := filepath.Abs(outDir)
	if err != nil {
		return nil, err
	}
	plugin, err := FindTypeScriptPlugin(outDir)
	if err != nil {
		return nil, err
	}
	extension := importExtension(outDir)
	client, protos, err := clientFiles(extension)
	if err != nil {
		return nil, err
	}
	request, err := compileWithImports(ctx, protoDir, protos...)
	if err != nil {
		return nil, err
	}
	files, err := compile.Program(plugin, typeScriptParameter+extension)(ctx, request)
	if err != nil {
		return nil, err
	}
	DeclareKeyColumns(request, files)
	files = append(files, client...)
	for i := range files {
		files[i].Content = clientHeader + files[i].Content
	}
	return files, nil
}

// DeclareKeyColumns adds the columns of composite keys to the files that protoc-gen-es has written for a result of
// compile.Compile. Its types say nothing about options, so TypeScript could not check a filter or a key that names a column.
func DeclareKeyColumns(request *pluginpb.CodeGeneratorRequest, files []compile.File) {
	for _, source := range request.GetProtoFile() {
		name := strings.TrimSuffix(source.GetName(), ".proto") + "_pb.ts"
		i := slices.IndexFunc(files, func(f compile.File) bool { return f.Name == name })
		if i < 0 {
			continue
		}
		for _, message := range source.GetMessageType() {
			if columns := keyColumnTypes(message); columns != "" {
				fullName := protoreflect.FullName(source.GetPackage()).Append(protoreflect.Name(message.GetName()))
				files[i].Content += fmt.Sprintf(keyDeclaration, fullName, columns)
			}
		}
	}
}

// keyDeclaration extends the interface in the client's key.ts. That is global, because projects import the client under
// different names.
const keyDeclaration = `declare global {
  interface RocketcycleKeyColumns {
    %q: { %s };
  }
}

`

// wordStart matches what the client's keyColumns replaces to spell a column in camel case.
var wordStart = regexp.MustCompile(`_[a-z]`)

// keyColumnTypes returns the TypeScript properties for the columns of a message's composite key, or "" if it has none.
func keyColumnTypes(message *descriptorpb.DescriptorProto) string {
	var properties []string
	for _, field := range message.GetField() {
		own, _ := proto.GetExtension(field.GetOptions(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
		if len(own.GetColumn()) < 2 {
			continue
		}
		for _, column := range own.GetColumn() {
			name := wordStart.ReplaceAllStringFunc(column.GetName(), func(s string) string { return strings.ToUpper(s[1:]) })
			typ := "string"
			if slices.Contains([]string{pgtype.Smallint, pgtype.Integer, pgtype.Bigint}, column.GetType()) {
				typ = "bigint"
			}
			properties = append(properties, fmt.Sprintf("%q: %s", name, typ))
		}
	}
	return strings.Join(properties, "; ")
}

// typesImport matches an import of generated types in the client's source.
var typesImport = regexp.MustCompile(`"\./gen/(\S+)_pb\.js"`)

// relativeImport matches any import of another file in the client's source.
var relativeImport = regexp.MustCompile(`(from "\.[^"]+)\.js"`)

// clientFiles returns the source of the client, with the given importExtension, and the .proto files whose types it imports.
func clientFiles(extension string) (files []compile.File, protos []string, err error) {
	suffix := "." + extension
	if extension == "none" {
		suffix = ""
	}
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
		content = relativeImport.ReplaceAllString(content, "${1}"+suffix+`"`)
		files = append(files, compile.File{Name: "rkcy/client/" + entry.Name(), Content: content})
	}
	slices.Sort(protos)
	return files, slices.Compact(protos), nil
}

// FindTypeScriptPlugin returns the path of protoc-gen-es. Like Node.js, it searches the node_modules of dir and of its
// parents.
func FindTypeScriptPlugin(dir string) (string, error) {
	if _, err := exec.LookPath("node"); err != nil {
		return "", errors.New("node is not in PATH; install Node.js 20.19 or newer to generate TypeScript")
	}
	at, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	path := findUpward(at, "node_modules/.bin/protoc-gen-es")
	if path == "" { // later versions of the plugin need Node.js 22
		return "", fmt.Errorf(
			"protoc-gen-es is not in the node_modules of %s or of its parents; run this command next to your package.json: "+
				"npm install --save-dev @bufbuild/protoc-gen-es@2.13", dir)
	}
	return path, nil
}

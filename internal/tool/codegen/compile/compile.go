// Package compile compiles .proto files and runs code generators without protoc. A generator is
// either a program that implements the protoc plugin protocol or an in-process function.
//
//	request, err := compile.Compile(ctx, []string{"proto"}, "shop/v1/model.proto")
//	files, err := compile.Program("build/tools/protoc-gen-go", "")(ctx, request)
//	err = compile.Write("proto", files)
package compile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	_ "google.golang.org/genproto/googleapis/api/annotations" // google/api/*.proto
	_ "google.golang.org/genproto/googleapis/api/httpbody"    // so that the generator can explain its refusal
	_ "google.golang.org/genproto/googleapis/rpc/errdetails"  // google/rpc/error_details.proto
	_ "google.golang.org/genproto/googleapis/rpc/status"      // google/rpc/status.proto
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	_ "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1" // rkcy/edge/v1/*.proto
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Compile compiles files and their imports. File names are relative to one of the given
// directories. Imports not found there are resolved against the descriptors linked into this
// program: google/protobuf, google/api, google/rpc, rkcy/v1 and rkcy/edge/v1.
func Compile(ctx context.Context, dirs []string, files ...string) (*pluginpb.CodeGeneratorRequest, error) {
	if len(files) == 0 {
		return nil, errors.New("compile: no .proto files given")
	}
	compiler := protocompile.Compiler{
		Resolver: protocompile.CompositeResolver{
			&protocompile.SourceResolver{ImportPaths: dirs, Accessor: openSource},
			protocompile.ResolverFunc(linked),
		},
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	compiled, err := compiler.Compile(ctx, files...)
	if err != nil {
		return nil, fmt.Errorf("compile: %w%s", err, importHint(err))
	}
	request := &pluginpb.CodeGeneratorRequest{FileToGenerate: files}
	seen := map[string]bool{}
	for _, fd := range compiled {
		if err := add(request, seen, fd); err != nil {
			return nil, fmt.Errorf("compile: %s: %w", fd.Path(), err)
		}
	}
	return request, nil
}

// openSource opens a .proto file. Its line endings would reach the generated files through its comments.
func openSource(path string) (io.ReadCloser, error) {
	text, err := reload.ReadText(path)
	return io.NopCloser(bytes.NewReader(text)), err
}

// unknownName matches the compiler's errors for an undeclared option or type, which have no error type of their own.
var unknownName = regexp.MustCompile(`unknown (?:extension|(?:\w+ )?type) \.?([\w.]+)`)

// importHint names the linked file that declares what the compiler has not found. It returns "" if there is none.
func importHint(err error) string {
	match := unknownName.FindStringSubmatch(err.Error())
	if match == nil {
		return ""
	}
	desc, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(match[1]))
	if err != nil {
		return ""
	}
	return fmt.Sprintf("\nto use %s, the file needs this line: import %q;", desc.FullName(), desc.ParentFile().Path())
}

func linked(path string) (protocompile.SearchResult, error) {
	desc, err := protoregistry.GlobalFiles.FindFileByPath(path)
	return protocompile.SearchResult{Desc: desc}, err
}

// add appends a file to the request, after its imports.
func add(request *pluginpb.CodeGeneratorRequest, seen map[string]bool, fd protoreflect.FileDescriptor) error {
	if seen[fd.Path()] {
		return nil
	}
	seen[fd.Path()] = true
	for i := range fd.Imports().Len() {
		if err := add(request, seen, fd.Imports().Get(i).FileDescriptor); err != nil {
			return err
		}
	}
	// Marshal and unmarshal the file so that its options have this program's generated types
	// instead of the compiler's dynamic ones.
	raw, err := proto.Marshal(protodesc.ToFileDescriptorProto(fd))
	if err != nil {
		return err
	}
	file := &descriptorpb.FileDescriptorProto{}
	if err := proto.Unmarshal(raw, file); err != nil {
		return err
	}
	EachField(fd.Messages(), file.GetMessageType(), markJSONName)
	request.ProtoFile = append(request.ProtoFile, file)
	return nil
}

// Find returns the sorted, relative names of the files in a directory tree that have one of the suffixes. It skips
// node_modules, and hidden files and directories, in which editors keep their locks and copies.
func Find(dir string, suffixes ...string) ([]string, error) {
	var files []string
	root := dir + string(filepath.Separator) // dir itself may be a link
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		ignored := strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules"
		if ignored && entry.IsDir() {
			return filepath.SkipDir
		}
		matches := slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(path, suffix) })
		if ignored || entry.IsDir() || !matches {
			return nil
		}
		name, err := filepath.Rel(dir, path)
		files = append(files, filepath.ToSlash(name))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("compile: %w", err)
	}
	slices.Sort(files)
	return files, nil
}

// Served returns a request that generates only the files that declare a client-facing service,
// meaning any service that does not define a Concern's commands. It returns nil if there are no
// such files.
func Served(request *pluginpb.CodeGeneratorRequest) *pluginpb.CodeGeneratorRequest {
	narrow := &pluginpb.CodeGeneratorRequest{ProtoFile: request.GetProtoFile(), CompilerVersion: request.GetCompilerVersion()}
	for _, file := range request.GetProtoFile() {
		if !slices.Contains(request.GetFileToGenerate(), file.GetName()) {
			continue
		}
		for _, s := range file.GetService() {
			if !proto.HasExtension(s.GetOptions(), rkcyv1.E_Commands) {
				narrow.FileToGenerate = append(narrow.FileToGenerate, file.GetName())
				break
			}
		}
	}
	if len(narrow.GetFileToGenerate()) == 0 {
		return nil
	}
	return narrow
}

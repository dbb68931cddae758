package compile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/pluginpb"
)

// File is a generated file. Name is slash-separated and relative to the output directory.
type File struct {
	Name    string
	Content string
}

// A Generator produces files from a request. It must not modify the request.
type Generator func(context.Context, *pluginpb.CodeGeneratorRequest) ([]File, error)

// Program returns a Generator that runs the protoc plugin at path with the given parameter.
func Program(path, parameter string) Generator {
	return func(ctx context.Context, request *pluginpb.CodeGeneratorRequest) ([]File, error) {
		input, err := proto.Marshal(withParameter(request, parameter))
		if err != nil {
			return nil, err
		}
		var stderr bytes.Buffer
		cmd := exec.CommandContext(ctx, path)
		cmd.Stdin, cmd.Stderr = bytes.NewReader(input), &stderr
		output, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("%s: %w\n%s", filepath.Base(path), err, stderr.String())
		}
		response := &pluginpb.CodeGeneratorResponse{}
		if err := proto.Unmarshal(output, response); err != nil {
			return nil, fmt.Errorf("%s: decode response: %w", filepath.Base(path), err)
		}
		return content(response)
	}
}

// Function returns a Generator that runs a plugin in-process.
func Function(parameter string, generate func(*protogen.Plugin) error) Generator {
	return func(_ context.Context, request *pluginpb.CodeGeneratorRequest) ([]File, error) {
		plugin, err := protogen.Options{}.New(withParameter(request, parameter))
		if err != nil {
			return nil, err
		}
		if err := generate(plugin); err != nil {
			return nil, err
		}
		return content(plugin.Response())
	}
}

func withParameter(request *pluginpb.CodeGeneratorRequest, parameter string) *pluginpb.CodeGeneratorRequest {
	request = proto.CloneOf(request)
	if parameter != "" {
		request.Parameter = proto.String(parameter)
	}
	return request
}

func content(response *pluginpb.CodeGeneratorResponse) ([]File, error) {
	if response.Error != nil {
		return nil, errors.New(response.GetError())
	}
	var files []File
	for _, f := range response.GetFile() {
		if !filepath.IsLocal(filepath.FromSlash(f.GetName())) {
			return nil, fmt.Errorf("generated file %q is outside the output directory", f.GetName())
		}
		files = append(files, File{Name: f.GetName(), Content: f.GetContent()})
	}
	return files, nil
}

// Write writes files to a directory. It skips files whose content is unchanged, to avoid triggering
// rebuilds.
func Write(dir string, files []File) error {
	var errs []error
	for _, f := range files {
		path := filepath.Join(dir, filepath.FromSlash(f.Name))
		if old, err := os.ReadFile(path); err == nil && string(old) == f.Content {
			continue
		}
		err := os.MkdirAll(filepath.Dir(path), 0o755) //nolint:gosec // source directories are meant to be world-readable
		if err == nil {
			err = os.WriteFile(path, []byte(f.Content), 0o644) //nolint:gosec // source files are meant to be world-readable
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

package scaffold

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/wiregen"
)

// relative is the plugin parameter that puts generated files next to their .proto files.
const relative = "paths=source_relative"

// servedTools returns the generators for client-facing services. The project's go.mod declares them
// as tools.
func servedTools() []tool {
	return []tool{{"protoc-gen-go-grpc", relative}, {"protoc-gen-openapiv3", ""}}
}

type tool struct{ name, parameter string }

// generate returns the code generated from a project's .proto files. dir is the project directory,
// and protos is the directory of the .proto files, relative to dir.
func generate(ctx context.Context, dir, protos string, stderr io.Writer) ([]compile.File, error) {
	protoDir := filepath.Join(dir, protos)
	names, err := compile.Find(protoDir, ".proto")
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("no .proto files found in %s", protoDir)
	}
	request, err := compile.Compile(ctx, []string{protoDir}, names...)
	if err != nil {
		return nil, err
	}
	files, err := compile.Function(relative, generateGo)(ctx, request)
	if err != nil {
		return nil, err
	}
	own, err := compile.Function(relative, func(plugin *protogen.Plugin) error {
		if err := codegen.CheckCompatible(plugin, protoDir); err != nil {
			return err
		}
		if err := codegen.Generate(plugin); err != nil {
			return err
		}
		wiregen.Generate(plugin)
		return nil
	})(ctx, request)
	if err != nil {
		return nil, err
	}
	files = append(files, own...)
	served := compile.Served(request)
	if served == nil {
		return files, nil
	}
	for _, t := range servedTools() {
		out, err := t.run(ctx, dir, served, stderr)
		if err != nil {
			return nil, err
		}
		files = append(files, out...)
	}
	return files, nil
}

// generateGo runs protoc-gen-go in-process.
func generateGo(plugin *protogen.Plugin) error {
	plugin.SupportedFeatures = internal_gengo.SupportedFeatures
	plugin.SupportedEditionsMinimum, plugin.SupportedEditionsMaximum = internal_gengo.SupportedEditionsMinimum,
		internal_gengo.SupportedEditionsMaximum
	for _, f := range plugin.Files {
		if f.Generate {
			internal_gengo.GenerateFile(plugin, f)
		}
	}
	return nil
}

// run runs one of the project's tools, building it if necessary.
func (t tool) run(ctx context.Context, dir string, request *pluginpb.CodeGeneratorRequest, stderr io.Writer) ([]compile.File, error) {
	path, err := goCommand(ctx, dir, stderr, "tool", "-n", t.name)
	if err != nil {
		return nil, fmt.Errorf("%w; add it to go.mod as a tool: go get -tool …/%s", err, t.name)
	}
	program := compile.Program(strings.TrimSpace(path), t.parameter)
	if t.name == "protoc-gen-openapiv3" {
		program = codegen.OpenAPI(program)
	}
	return program(ctx, request)
}

// goCommand runs the go command in dir and returns its standard output. The command may update
// go.mod.
func goCommand(ctx context.Context, dir string, stderr io.Writer, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir, cmd.Stderr = dir, stderr
	cmd.Env = append(os.Environ(), "GOFLAGS="+strings.TrimSpace(os.Getenv("GOFLAGS")+" -mod=mod"), "GOWORK=off")
	out, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return "", errors.New("go is not in PATH; install Go first")
	}
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return string(out), nil
}

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/wiregen"
)

// target is a directory of .proto files. Generated code is written next to them.
type target struct {
	dir        string
	generators []string
}

// golden is the target of the generator's own tests. Its messages get no generated codec.
const golden = "internal/tool/codegen/testdata/golden"

// wireLibrary is the target that has no .proto files of its own, and gets code for the well-known types.
const wireLibrary = "pkg/rkcyimpl/wire"

// isHot reports whether the messages of one of the platform's own files are worth a generated codec.
func isHot(file string) bool {
	return slices.Contains([]string{
		"rkcy/v1/txn.proto", "rkcy/v1/change.proto", "rkcy/edge/v1/tunnel.proto", "rkcy/edge/v1/push.proto",
		"rkcy/edge/v1/read.proto", "samplev1/sample.proto",
	}, file)
}

// targets returns all directories with generated code, relative to the repository root.
func targets() []target {
	known := []target{
		{wireLibrary, []string{"wire-known"}},
		{"proto", []string{"go", "go-grpc", "openapiv3", "wire"}},
		{"pkg/accounts/internal/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"pkg/membership/testdata", []string{"go", "rkcy"}},
		{"internal/base/codec/testdata", []string{"go", "wire"}},
		{"examples/exchange/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"examples/presence/proto", []string{"go", "go-grpc"}},
		{"examples/recipes/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"examples/rpg/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"examples/shop/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"examples/tickets/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"examples/tpcc/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{"internal/testkit/theater/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}},
		{golden, []string{"go", "go-grpc", "openapiv3", "rkcy"}},
	}
	// Each application of the tests is a target of its own, because their Concerns have the same names.
	for _, app := range []string{
		"attempts", "bank", "costs", "forum", "office", "payroll", "profile", "sale", "studio", "team", "teller", "traps", "wallet",
	} {
		known = append(known, target{"test/internal/apps/" + app + "/proto", []string{"go", "go-grpc", "openapiv3", "rkcy"}})
	}
	return known
}

// programs returns the import paths of the plugins pinned in tools/go.mod.
func programs() []string {
	return []string{
		"google.golang.org/protobuf/cmd/protoc-gen-go",
		"google.golang.org/grpc/cmd/protoc-gen-go-grpc",
		"github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-openapiv3",
	}
}

// repository returns the root directory of the current module.
func repository(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	return filepath.Dir(strings.TrimSpace(string(out))), nil
}

// buildPrograms builds the plugins into build/tools. Go's build cache makes repeated calls fast.
func buildPrograms(ctx context.Context, root string) error {
	args := append([]string{
		"build", "-C", filepath.Join(root, "tools"), "-o", filepath.Join(root, "build", "tools") + string(filepath.Separator),
	},
		programs()...)
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return nil
}

// buildOwn builds protoc-gen-rkcy. It is rebuilt for each target, because generating an earlier
// target may have changed the options that it reads.
func buildOwn(ctx context.Context, root string) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-C", root, "-o", filepath.Join("build", "tools", "protoc-gen-rkcy"),
		"./cmd/protoc-gen-rkcy")
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("build protoc-gen-rkcy: %w", err)
	}
	return nil
}

// generate returns the target's generated files.
func (t target) generate(ctx context.Context, root string) ([]compile.File, error) {
	dir := filepath.Join(root, filepath.FromSlash(t.dir))
	names, err := compile.Find(dir, ".proto")
	if err != nil {
		return nil, err
	}
	if t.dir == wireLibrary {
		names = wiregen.KnownFiles()
	}
	request, err := compile.Compile(ctx, []string{dir, filepath.Join(root, "proto")}, names...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", t.dir, err)
	}
	var files []compile.File
	for _, name := range t.generators {
		out, err := runGenerator(ctx, root, dir, name, request)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t.dir, err)
		}
		files = append(files, out...)
	}
	return files, nil
}

func runGenerator(ctx context.Context, root, dir, name string, request *pluginpb.CodeGeneratorRequest) ([]compile.File, error) {
	const relative = "paths=source_relative"
	program := filepath.Join(root, "build", "tools", "protoc-gen-"+name)
	switch name {
	case "rkcy":
		if err := buildOwn(ctx, root); err != nil {
			return nil, err
		}
		return compile.Program(program, fmt.Sprintf("%s,against=%s,wire=%t",
			relative, dir, !strings.HasSuffix(filepath.ToSlash(dir), golden)))(ctx, request)
	case "wire":
		return compile.Function(relative, func(plugin *protogen.Plugin) error {
			for _, f := range plugin.Files {
				f.Generate = f.Generate && isHot(f.Desc.Path())
			}
			wiregen.Generate(plugin)
			return nil
		})(ctx, request)
	case "wire-known":
		return compile.Function(relative, func(plugin *protogen.Plugin) error {
			wiregen.GenerateKnown(plugin)
			return nil
		})(ctx, request)
	case "go":
		return compile.Program(program, relative)(ctx, request)
	}
	// The remaining generators apply only to client-facing services.
	if request = compile.Served(request); request == nil {
		return nil, nil
	}
	if name == "openapiv3" {
		// The OpenAPI post-processing uses the options that were compiled into this program. After
		// changing rkcy/edge/v1/options.proto, run the generator twice so that it sees the new
		// options.
		return codegen.OpenAPI(compile.Program(program, ""))(ctx, request)
	}
	return compile.Program(program, relative)(ctx, request)
}

package codegen

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/jhump/protoreflect/v2/protoprint"
	_ "google.golang.org/genproto/googleapis/rpc/errdetails" // google/rpc/error_details.proto
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/proto/rkcy"
	_ "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1" // rkcy/admin/v1/admin.proto
)

// Protos returns the .proto files that a client of an application needs: the files in protoDir, the
// platform's services for clients, the error details, and all their imports except the well-known types.
func Protos(ctx context.Context, protoDir string) ([]compile.File, error) {
	request, err := compileWithImports(ctx, protoDir,
		"rkcy/edge/v1/read.proto", "rkcy/edge/v1/push.proto", "rkcy/edge/v1/call.proto", "rkcy/admin/v1/admin.proto",
		"google/rpc/error_details.proto")
	if err != nil {
		return nil, err
	}
	var files []compile.File
	for _, name := range request.GetFileToGenerate() {
		text, err := source(protoDir, name)
		if err != nil {
			return nil, fmt.Errorf("export %s: %w", name, err)
		}
		files = append(files, compile.File{Name: name, Content: clientHeader + text})
	}
	return files, nil
}

// source returns the text of a .proto file. Google's Go modules contain no .proto files, so those are printed
// from their descriptors, without comments.
func source(protoDir, name string) (string, error) {
	text, err := fs.ReadFile(os.DirFS(protoDir), name)
	if own, ok := strings.CutPrefix(name, "rkcy/"); ok && errors.Is(err, fs.ErrNotExist) {
		text, err = rkcy.Sources.ReadFile(own)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return string(reload.Text(text)), err
	}
	file, err := protoregistry.GlobalFiles.FindFileByPath(name)
	if err != nil {
		return "", err
	}
	return (&protoprint.Printer{}).PrintProtoToString(file)
}

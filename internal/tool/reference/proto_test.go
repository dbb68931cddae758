package reference_test

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// Proto returns the reference page for the .proto options. It reads the files that declare them
// from the given directory.
func Proto(ctx context.Context, folder string) (string, error) {
	var b strings.Builder
	b.WriteString("# Options of .proto files\n\n" + generatedNote +
		"Import `rkcy/v1/options.proto` for the options of\n" +
		"[the model](../guide/model.md), and `rkcy/edge/v1/options.proto` for those " +
		"that control how [the edge](../guide/edge.md) serves an API.\n")
	for _, name := range []string{"rkcy/v1/options.proto", "rkcy/edge/v1/options.proto"} {
		file, err := compiled(ctx, folder, name)
		if err != nil {
			return "", err
		}
		extensionSections(&b, file)
	}
	return b.String(), nil
}

// extensionSections writes a section for each option that a file declares.
func extensionSections(b *strings.Builder, file protoreflect.FileDescriptor) {
	extensions := file.Extensions()
	for i := range extensions.Len() {
		x := extensions.Get(i)
		if x.Name() == "declares_json_name" { // only rkcy gen sets it
			continue
		}
		on := "a " + strings.ToLower(strings.TrimSuffix(string(x.ContainingMessage().Name()), "Options"))
		if on == "a method" {
			on = "an rpc"
		}
		fmt.Fprintf(b, "\n## %s: of %s\n\n", code("("+string(x.FullName())+")"), on)
		switch m, e := x.Message(), x.Enum(); {
		case m != nil:
			if text := sentence(string(m.Name()), comment(file, m)); !strings.HasPrefix(text, "Describes ") { // the heading says that
				fmt.Fprintf(b, "%s\n\n", text)
			}
			b.WriteString("| option | type | description |\n|---|---|---|\n")
			options(b, file, m, "")
		case e != nil:
			fmt.Fprintf(b, "%s\n\n| value | description |\n|---|---|\n", comment(file, e))
			for k := 1; k < e.Values().Len(); k++ { // the first value means "unspecified"
				fmt.Fprintf(b, "| `%s` | %s |\n", e.Values().Get(k).Name(), cell(comment(file, e.Values().Get(k))))
			}
		default:
			fmt.Fprintf(b, "%s\n", comment(file, x))
		}
	}
}

// compiled compiles a .proto file from source, to get the comments that generated code omits.
func compiled(ctx context.Context, folder, name string) (protoreflect.FileDescriptor, error) {
	request, err := compile.Compile(ctx, []string{folder}, name)
	if err != nil {
		return nil, err
	}
	files, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return files.FindFileByPath(name)
}

// collapsedOptions returns the options whose fields the page omits. Only rkcy import writes the first two, and the
// third has the fields of the file's option "errors".
func collapsedOptions() []string {
	return []string{"foreign_key", "size_limit", "http_response.errors"}
}

// options writes a row for each field of a message, and recursively for its message fields.
func options(b *strings.Builder, file protoreflect.FileDescriptor, m protoreflect.MessageDescriptor, within string) {
	for k := range m.Fields().Len() {
		f := m.Fields().Get(k)
		kind := f.Kind().String()
		if f.IsList() {
			kind += ", repeated"
		}
		fmt.Fprintf(b, "| `%s%s` | %s | %s |\n", within, f.Name(), kind, cell(comment(file, f)))
		if f.Message() != nil && !slices.Contains(collapsedOptions(), within+string(f.Name())) {
			options(b, file, f.Message(), within+string(f.Name())+".")
		}
	}
}

// comment returns the leading comment of a declaration.
func comment(file protoreflect.FileDescriptor, d protoreflect.Descriptor) string {
	return strings.TrimSpace(file.SourceLocations().ByDescriptor(d).LeadingComments)
}

package reference_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Configuration returns the reference page for the platform file. The page lists every field of
// rkcy/platform/v1/file.proto with its comment, default value and validation rule. The .proto file
// is read from the given directory.
func Configuration(ctx context.Context, folder string) (string, error) {
	file, err := compiled(ctx, folder, "rkcy/platform/v1/file.proto")
	if err != nil {
		return "", err
	}
	var b strings.Builder
	b.WriteString("# The platform file\n\n" + generatedNote +
		"The platform file is written in YAML or JSON. A program uses its built-in file unless you pass `-f FILE`.\n" +
		"You can [override](../guide/deployment.md#override-a-setting) any key.\n" +
		"`" + platformfile.EnvPostgresDSN + "` replaces the `dsn` of the primary target.\n\n" +
		"Write durations as `500ms`, `30s`, `24h`, `7d` or `forever`, and sizes as `1048576`, `512KiB`, `1MiB` or `2GiB`.\n\n" +
		"| field | values | default | description |\n|---|---|---|---|\n")
	fields(&b, file, file.Messages().ByName("File"), "")
	return b.String(), nil
}

func fields(b *strings.Builder, file protoreflect.FileDescriptor, m protoreflect.MessageDescriptor, path string) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		name := path + string(f.Name())
		if f.Message() != nil && !f.IsMap() && f.Message().ParentFile() == file {
			if f.IsList() {
				name += "[]"
			}
			fields(b, file, f.Message(), name+".")
			continue
		}
		rule := ruleOf(f)
		value := ""
		if f.HasDefault() {
			value = code(f.Default().String())
		} else if rule.GetRequired() {
			value = "required"
		}
		fmt.Fprintf(b, "| `%s` | %s | %s | %s |\n", name, values(f, rule), value, cell(comment(file, f)))
	}
}

// values describes what a field accepts: its limits, or else its type.
func values(f protoreflect.FieldDescriptor, rule *platformv1.Rule) string {
	limits := rule.GetRange() + rule.GetDuration() + rule.GetSize() + rule.GetForm() + strings.Join(rule.GetOneOf(), ", ")
	switch {
	case f.IsMap():
		return "map of " + cmp.Or(limits, "text")
	case f.Message() != nil:
		return "fields of a message"
	case f.IsList():
		return "list of " + cmp.Or(limits, "text")
	case f.Kind() == protoreflect.BoolKind:
		return "boolean"
	case f.Kind() != protoreflect.StringKind:
		return cmp.Or(limits, "number")
	}
	return cmp.Or(limits, "text")
}

// ruleOf returns the validation rule of a field. It looks the field up in the generated descriptor,
// because a file compiled from source has untyped options.
func ruleOf(f protoreflect.FieldDescriptor) *platformv1.Rule {
	own := (&platformv1.File{}).ProtoReflect().Descriptor().ParentFile().Messages().ByName(f.Parent().Name()).Fields().ByName(f.Name())
	rule, _ := proto.GetExtension(own.Options(), platformv1.E_Rule).(*platformv1.Rule)
	return rule
}

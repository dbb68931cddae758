package upgrade

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// schema holds the messages, fields, enums, enum values, options and methods of some .proto files.
type schema map[protoreflect.FullName]protoreflect.Descriptor

// readSchema compiles the .proto files in the directories of a source tree that match the patterns.
func readSchema(t testing.TB, root string, patterns ...string) schema {
	t.Helper()
	s := schema{}
	for _, pattern := range patterns {
		dirs, err := filepath.Glob(filepath.Join(root, pattern))
		if len(dirs) == 0 {
			t.Fatalf("%s has no directory %s: %v", root, pattern, err)
		}
		for _, dir := range dirs {
			s.addDirectory(t, dir)
		}
	}
	return s
}

func (s schema) addDirectory(t testing.TB, dir string) {
	t.Helper()
	names, err := compile.Find(dir, ".proto")
	check(t, err)
	request, err := compile.Compile(t.Context(), []string{dir}, names...)
	check(t, err)
	files, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
	check(t, err)
	for _, name := range names {
		file, err := files.FindFileByPath(name)
		check(t, err)
		addAll(s, file.Messages())
		addAll(s, file.Enums())
		addAll(s, file.Extensions())
		addAll(s, file.Services())
	}
}

// descriptorList is a list such as protoreflect.FieldDescriptors.
type descriptorList[D protoreflect.Descriptor] interface {
	Len() int
	Get(int) D
}

func addAll[D protoreflect.Descriptor](s schema, list descriptorList[D]) {
	for i := range list.Len() {
		s[list.Get(i).FullName()] = list.Get(i)
		switch d := any(list.Get(i)).(type) {
		case protoreflect.MessageDescriptor:
			addAll(s, d.Fields())
			addAll(s, d.Messages())
			addAll(s, d.Enums())
		case protoreflect.EnumDescriptor:
			addAll(s, d.Values())
		case protoreflect.ServiceDescriptor:
			addAll(s, d.Methods())
		}
	}
}

// encoding describes how a field or an enum value is stored and sent. It is empty for other declarations.
func encoding(d protoreflect.Descriptor) string {
	switch d := d.(type) {
	case protoreflect.EnumValueDescriptor:
		return fmt.Sprint("number ", d.Number())
	case protoreflect.FieldDescriptor:
		kind := d.Kind().String()
		if d.Message() != nil {
			kind = string(d.Message().FullName())
		} else if d.Enum() != nil {
			kind = string(d.Enum().FullName())
		}
		if d.Cardinality() == protoreflect.Repeated {
			kind = "repeated " + kind
		}
		return fmt.Sprintf("number %d (%s)", d.Number(), kind)
	}
	return ""
}

// isFreed reports whether d is gone from its message or enum in s, and its number could get another meaning there.
func (s schema) isFreed(d protoreflect.Descriptor) bool {
	if s[d.FullName()] != nil {
		return false
	}
	switch d := d.(type) {
	case protoreflect.FieldDescriptor:
		message, ok := s[d.Parent().FullName()].(protoreflect.MessageDescriptor)
		return ok && !message.ReservedRanges().Has(d.Number())
	case protoreflect.EnumValueDescriptor:
		enum, ok := s[d.Parent().FullName()].(protoreflect.EnumDescriptor)
		return ok && !enum.ReservedRanges().Has(d.Number())
	}
	return false
}

// misread describes each field and enum value of before that after would not decode in the same way. A new name counts
// too, because JSON columns, backups and clients use the names.
func misread(before, after schema) (problems []string) {
	for _, name := range slices.Sorted(maps.Keys(before)) {
		old, current := before[name], after[name]
		if current != nil && encoding(old) != encoding(current) {
			problems = append(problems, fmt.Sprintf("%s had %s, and has %s", name, encoding(old), encoding(current)))
		}
		if after.isFreed(old) {
			problems = append(problems, fmt.Sprintf("%s is gone, and its %s is not reserved", name, encoding(old)))
		}
	}
	return problems
}

// platformProtos are the directories of the platform's own .proto files.
var platformProtos = []string{"proto", "pkg/*/internal/proto"}

// TestStoredData cannot store every field of every record, so compare their declarations too. No upgrade step excuses a
// difference.
func TestFieldsRemain(t *testing.T) {
	eachRelease(t, func(t *testing.T, r release.Release) {
		dirs := append([]string{"examples/*/proto"}, platformProtos...)
		for _, problem := range misread(readSchema(t, r.Source(t), dirs...), readSchema(t, release.Checkout(t), dirs...)) {
			t.Errorf("since release %s: %s", r.Version, problem)
		}
	})
}

func TestMisreadFieldsAreFound(t *testing.T) {
	compiled := func(body string) schema {
		dir := t.TempDir()
		check(t, os.Mkdir(filepath.Join(dir, "proto"), 0o700))
		writeFile(t, filepath.Join(dir, "proto", "a.proto"), `syntax = "proto3"; message Lock {`+body+"}")
		return readSchema(t, dir, "proto")
	}
	const mode = "enum Mode { SHARED = 0; EXCLUSIVE = 1; }"
	before := compiled("string key = 1;" + mode)
	for body, want := range map[string]string{
		"string key = 1; int64 age = 2;" + mode:                    "",
		"reserved 1;" + mode:                                       "",
		"string key = 2;" + mode:                                   "Lock.key had number 1 (string), and has number 2 (string)",
		"repeated bytes key = 1;" + mode:                           "Lock.key had number 1 (string), and has number 1 (repeated bytes)",
		"string name = 1;" + mode:                                  "Lock.key is gone, and its number 1 (string) is not reserved",
		"string key = 1; enum Mode { SHARED = 0; EXCLUSIVE = 2; }": "Lock.EXCLUSIVE had number 1, and has number 2",
		"string key = 1; enum Mode { SHARED = 0; }":                "Lock.EXCLUSIVE is gone, and its number 1 is not reserved",
	} {
		if got := strings.Join(misread(before, compiled(body)), "\n"); got != want {
			t.Errorf("%s: found %q, want %q", body, got, want)
		}
	}
}

package wiregen

import (
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The well-known types belong to another module, and cannot get methods. Package wire has functions for them instead,
// which are generated in the same way.

const knownPackage = "google.protobuf"

// KnownFiles returns the files whose messages have functions in package wire.
func KnownFiles() []string {
	return []string{
		"google/protobuf/any.proto", "google/protobuf/duration.proto", "google/protobuf/empty.proto",
		"google/protobuf/field_mask.proto", "google/protobuf/struct.proto", "google/protobuf/timestamp.proto",
		"google/protobuf/wrappers.proto",
	}
}

// GenerateKnown writes the generated file of package wire. The plugin must have all of KnownFiles.
func GenerateKnown(plugin *protogen.Plugin) {
	p := &printer{plugin: plugin, path: wirePackage, known: true}
	for _, name := range KnownFiles() {
		for _, m := range allMessages(plugin.FilesByPath[name].Messages) {
			p.message(m)
		}
	}
	p.write("known"+Suffix, "wire", "the well-known types")
}

// notPlain returns the condition under which the message m of a type is not plain although its fields are, or "".
func notPlain(name protoreflect.FullName) string {
	switch name {
	case knownPackage + ".Any":
		return "o.IsPlain()"
	case knownPackage + ".Duration":
		return "o.IsPlain() && !m.IsValid()"
	case knownPackage + ".FieldMask":
		return "o.IsPlain() && !fieldMaskHasJSON(m)"
	case knownPackage + ".Timestamp":
		return "o.IsPlain() && !timestampHasJSON(m)"
	case knownPackage + ".Value":
		return "o.IsPlain() && !valueHasJSON(m)"
	}
	return ""
}

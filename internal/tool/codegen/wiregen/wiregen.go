// Package wiregen generates the methods of wire.Message, which package codec and the engine use in place of the protobuf
// runtime. Package wire describes what they do, and holds all that does not depend on a message's fields.
//
// Each message gets five functions, and a file of this package prints each: put.go, size.go, merge.go, copy.go and
// equal.go. Their variables have the same names everywhere: m is the message, h the heap, and o the mode.
package wiregen

import (
	"slices"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/gofeaturespb"
)

// Suffix ends the names of the generated files.
const Suffix = ".wire.pb.go"

// Generate writes FILE.wire.pb.go for each of the plugin's files that has a supported message.
func Generate(plugin *protogen.Plugin) {
	for _, f := range plugin.Files {
		messages := slices.DeleteFunc(allMessages(f.Messages), func(m *protogen.Message) bool { return !isSupported(m) })
		if !f.Generate || len(messages) == 0 {
			continue
		}
		p := &printer{plugin: plugin, path: f.GoImportPath}
		for _, m := range messages {
			p.message(m)
		}
		p.write(f.GeneratedFilenamePrefix+Suffix, f.GoPackageName, f.Desc.Path())
	}
}

// allMessages returns the messages and those that are declared in them, except for the entries of maps.
func allMessages(messages []*protogen.Message) (all []*protogen.Message) {
	for _, m := range messages {
		if !m.Desc.IsMapEntry() {
			all = append(append(all, m), allMessages(m.Messages)...)
		}
	}
	return all
}

// isSupported reports whether m can have the methods. Other messages are left to the runtime.
func isSupported(m *protogen.Message) bool {
	file := m.Desc.ParentFile()
	hasHiddenFields := m.APILevel != gofeaturespb.GoFeatures_API_OPEN
	if file.Syntax() != protoreflect.Proto3 || hasHiddenFields || file.Package() == knownPackage {
		return false
	}
	// Go does not allow a field and a method with the same name.
	methods := []string{"PutWire", "SizeWire", "NewWire", "MergeWire", "CopyWire", "EqualWire"}
	for _, f := range m.Fields {
		if slices.Contains(methods, f.GoName) || f.Oneof != nil && slices.Contains(methods, f.Oneof.GoName) {
			return false
		}
	}
	// Whether a required field is missing shows only at the end of the whole input, but the decoder passes parts of it to
	// the runtime.
	return !reaches(m, func(f *protogen.Field) bool { return f.Desc.Cardinality() == protoreflect.Required })
}

// reaches reports whether a field of m, or of a message at any depth in it, satisfies match.
func reaches(m *protogen.Message, match func(*protogen.Field) bool) bool {
	seen := map[*protogen.Message]bool{}
	var visit func(*protogen.Message) bool
	visit = func(m *protogen.Message) bool {
		if m == nil || seen[m] {
			return false
		}
		seen[m] = true
		return slices.ContainsFunc(m.Fields, func(f *protogen.Field) bool { return match(f) || visit(f.Message) })
	}
	return visit(m)
}

// isRecursive reports whether m can contain a message of its own type.
func isRecursive(m *protogen.Message) bool {
	return reaches(m, func(f *protogen.Field) bool { return f.Message == m })
}

// message prints all code for m.
func (p *printer) message(m *protogen.Message) {
	if !isRecursive(m) {
		p.line("var %s = wire.NewType()\n", p.heapType(m))
	}
	p.put(m)
	p.size(m)
	if !p.known {
		p.entryPoints(m)
	}
	p.merge(m)
	p.copy(m)
	p.equal(m)
}

// entryPoints prints the methods that adapt the typed functions to the interface.
func (p *printer) entryPoints(m *protogen.Message) {
	hasText := reaches(m, func(f *protogen.Field) bool { return isText(f) || isBytes(f) })
	name, result := p.name(m.GoIdent), p.use(protoPackage)+".Message"
	finish := func(call string) {
		p.line("if r := %s; r != nil {\nreturn r\n}\nreturn nil\n}\n", call)
	}
	p.line("func (*%s) NewWire(h *wire.Heap, raw []byte, trusted bool) %s {", name, result)
	p.line("s, o := h.Input(raw, trusted, %t)", hasText)
	finish(p.call(mergeFunction, m, "(*"+name+")(nil)", "h, s, o"))

	p.line("func (m *%s) MergeWire(h *wire.Heap, s string, o wire.Mode) %s {", name, result)
	finish(p.call(mergeFunction, m, "m", "h, s, o"))

	p.line("func (m *%s) CopyWire(h *wire.Heap, check bool) %s {", name, result)
	finish(p.call(copyFunction, m, "m", "h, h.CopyMode(check)"))

	p.line("func (m *%s) EqualWire(other %s) bool {", name, result)
	p.line("c, ok := other.(*%s)\nreturn ok && %s\n}\n", name, p.call(equalFunction, m, "m", "c"))
}

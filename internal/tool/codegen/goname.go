package codegen

import (
	"cmp"
	"fmt"
	"go/token"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

// goNames maps each package-level name in a generated Go package to a description of the .proto
// element that produces it. It is used to detect name conflicts.
type goNames map[string]string

// addFile adds the names that protoc-gen-go and protoc-gen-go-grpc generate for a file.
func (n goNames) addFile(f *protogen.File) {
	add := func(d protoreflect.Descriptor, what string, names ...string) {
		for _, name := range names {
			n[name] = fmt.Sprintf("%s %s (%s)", what, d.Name(), position(d))
		}
	}
	enums := func(list []*protogen.Enum) {
		for _, e := range list {
			add(e.Desc, "enum", e.GoIdent.GoName)
			for _, v := range e.Values {
				add(v.Desc, "enum value", v.GoIdent.GoName)
			}
		}
	}
	var messages func(list []*protogen.Message)
	messages = func(list []*protogen.Message) {
		for _, m := range list {
			if m.Desc.IsMapEntry() {
				continue
			}
			add(m.Desc, "message", m.GoIdent.GoName)
			for _, field := range m.Fields {
				if field.Oneof != nil && !field.Oneof.Desc.IsSynthetic() {
					add(field.Desc, "oneof member", field.GoIdent.GoName)
				}
			}
			enums(m.Enums)
			messages(m.Messages)
		}
	}
	enums(f.Enums)
	messages(f.Messages)
	for _, s := range f.Services {
		g := s.GoName
		add(s.Desc, "service", g+"Client", g+"Server", "New"+g+"Client", "Register"+g+"Server",
			"Unimplemented"+g+"Server", "Unsafe"+g+"Server")
	}
}

// reserve adds a name that is generated for owner, or reports at d that it is taken.
func (n goNames) reserve(c *collector, d, owner protoreflect.Descriptor, name, what, hint string) {
	if other, taken := n[name]; taken {
		c.errorf(d, "the Go name %s, %s, is taken by %s; %s", name, what, other, hint)
		return
	}
	n[name] = fmt.Sprintf("%s of %s (%s)", what, describe(owner), position(owner))
}

// constructorName returns the name of the function that returns the Concern's definition.
func (c *concernModel) constructorName() string {
	name := "New" + c.message.GoIdent.GoName
	if c.config {
		name += "Config"
	}
	return cmp.Or(concernOptions(c.message).GetGoConstructor(), name)
}

// addConcern adds the names generated for a Concern and reports conflicts.
func (n goNames) addConcern(c *collector, concern *concernModel) {
	message := concern.message
	reserve := func(d protoreflect.Descriptor, name, what, hint string) {
		n.reserve(c, d, message.Desc, name, what, hint)
	}
	names := concern.goNames()
	if concern.keyParts() != nil {
		maps.Copy(names, keyNames(message.GoIdent.GoName))
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		reserve(message.Desc, name, names[name], "rename one of the two")
	}
	if name := concern.constructorName(); token.IsIdentifier(name) && token.IsExported(name) {
		reserve(message.Desc, name, "the constructor of the definition", "choose another with option (rkcy.v1.concern).go_constructor")
	} else {
		c.errorf(message.Desc, "go_constructor %q must be an exported Go name, such as New%sConcern", name, message.GoIdent.GoName)
	}
	if !concern.config { // the plural is often the name of a message that lists instances
		concern.accessorName = plural(message.GoIdent.GoName)
		if n[concern.accessorName] != "" {
			concern.accessorName = message.GoIdent.GoName + "Instances"
		}
		reserve(message.Desc, concern.accessorName, "the accessor for functions", "rename one of the two")
	}
	for _, cmd := range concern.commands {
		if providedCommands[strings.ToLower(cmd.method.GoName)] {
			continue // already reported
		}
		reserve(cmd.method.Desc, message.GoIdent.GoName+cmd.method.GoName, "the constructor of the step", "rename the rpc")
	}
}

var (
	// validConcern and validIdentifier match the names accepted by rkcyimpl.Concern and
	// rkcyimpl.Mapping.
	validConcern    = regexp.MustCompile(`^[a-z][a-z0-9_]{0,63}$`)
	validIdentifier = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)
)

// platformPrefix is reserved for the platform's columns and tables.
const platformPrefix = "rkcy_"

// systemColumns exist in every PostgreSQL table.
var systemColumns = map[string]bool{
	"tableoid": true, "xmin": true, "cmin": true, "xmax": true, "cmax": true, "ctid": true,
}

// GoName returns the Go name of a top-level message or service, or of a field that conflicts with nothing. For example,
// B2bOrder becomes B2BOrder. It returns name itself if that is not a valid identifier.
//
// Package protogen does not export its rule, so GoName has it name a message.
func GoName(name string) string {
	plugin, err := protogen.Options{}.New(&pluginpb.CodeGeneratorRequest{ProtoFile: []*descriptorpb.FileDescriptorProto{{
		Name:        new("name.proto"),
		Options:     &descriptorpb.FileOptions{GoPackage: new("example.com/name")},
		MessageType: []*descriptorpb.DescriptorProto{{Name: &name}},
	}}})
	if err != nil {
		return name
	}
	return plugin.Files[0].Messages[0].GoIdent.GoName
}

// ConcernName returns the default name of the Concern of a message. For example, HTTPServer becomes http_server, and
// Vault2Go becomes vault2_go.
func ConcernName(message string) string {
	var out strings.Builder
	runes := []rune(message)
	for i, r := range runes {
		if unicode.IsUpper(r) && i > 0 && runes[i-1] != '_' {
			startsWord := !unicode.IsUpper(runes[i-1]) ||
				i+1 < len(runes) && unicode.IsLower(runes[i+1])
			if startsWord {
				out.WriteByte('_')
			}
		}
		out.WriteRune(unicode.ToLower(r))
	}
	return out.String()
}

// plural returns the regular English plural of name.
func plural(name string) string {
	lower := strings.ToLower(name)
	for _, ending := range []string{"s", "x", "z", "ch", "sh"} {
		if strings.HasSuffix(lower, ending) {
			return name + "es"
		}
	}
	if n := len(lower); n > 1 && lower[n-1] == 'y' && !strings.ContainsRune("aeiou", rune(lower[n-2])) {
		return name[:n-1] + "ies"
	}
	return name + "s"
}

// initial returns the first letter of a name in lower case.
func initial(name string) string { return strings.ToLower(name[:1]) }

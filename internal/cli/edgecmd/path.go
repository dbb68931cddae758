package edgecmd

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
)

// fieldPath is the path from the request to a field. If the field is a map, mapKey selects the
// entry.
type fieldPath struct {
	fields []protoreflect.FieldDescriptor
	mapKey string
}

func (p fieldPath) last() protoreflect.FieldDescriptor { return p.fields[len(p.fields)-1] }

// String returns the full path, using the field names from the .proto file.
func (p fieldPath) String() string {
	names := make([]string, len(p.fields))
	for i, fd := range p.fields {
		names[i] = fd.TextName()
	}
	if p.last().IsMap() && p.mapKey != "" {
		names = append(names, p.mapKey)
	}
	return strings.Join(names, ".")
}

// resolve finds the field for a dotted name. If a message has no field with the given name, its
// nested messages are searched breadth-first.
func resolve(md protoreflect.MessageDescriptor, name string) (fieldPath, error) {
	var path fieldPath
	at, rest, done := md, name, ""
	for {
		part, more, deeper := strings.Cut(rest, ".")
		found := search(at, part)
		switch {
		case len(found) == 0:
			return path, unknownField(md, name, part, done)
		case len(found) > 1:
			options := make([]string, len(found))
			for i, f := range found {
				options[i] = printable(done + fieldPath{fields: f}.String() + strings.TrimPrefix(rest, part))
			}
			return path, fmt.Errorf("field %q is ambiguous: %s", name, strings.Join(options, " or "))
		}
		path.fields = append(path.fields, found[0]...)
		done = path.String() + "."
		if !deeper {
			return path, nil
		}
		fd := path.last()
		switch {
		case fd.IsMap():
			path.mapKey = more
			return path, nil
		case !inside(fd):
			return path, fmt.Errorf("field %q: %s is %s, so it has no subfields", name, path, describe(fd))
		}
		at, rest = fd.Message(), more
	}
}

// inside reports whether a dotted field path can continue into the fields of fd. That is the case if fd is a
// singular message field whose type is not one of the well-known google.protobuf types.
func inside(fd protoreflect.FieldDescriptor) bool {
	return fd.Message() != nil && !fd.IsList() && !fd.IsMap() && !wellKnown(fd.Message())
}

// wellKnown reports whether md is a google.protobuf type. These have their own text formats.
func wellKnown(md protoreflect.MessageDescriptor) bool {
	return md.FullName().Parent() == "google.protobuf"
}

func byName(md protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if fd := md.Fields().ByTextName(name); fd != nil {
		return fd
	}
	return md.Fields().ByJSONName(name)
}

// search returns all shortest paths to a field with the given name.
func search(md protoreflect.MessageDescriptor, name string) [][]protoreflect.FieldDescriptor {
	type place struct {
		md  protoreflect.MessageDescriptor
		way []protoreflect.FieldDescriptor
	}
	level, seen := []place{{md: md}}, map[protoreflect.FullName]bool{}
	for len(level) > 0 {
		var found [][]protoreflect.FieldDescriptor
		var next []place
		for _, p := range level {
			if fd := byName(p.md, name); fd != nil {
				found = append(found, append(slices.Clone(p.way), fd))
			}
			seen[p.md.FullName()] = true
		}
		if len(found) > 0 {
			return found
		}
		for _, p := range level {
			for i := range p.md.Fields().Len() {
				if fd := p.md.Fields().Get(i); inside(fd) && !seen[fd.Message().FullName()] {
					next = append(next, place{fd.Message(), append(slices.Clone(p.way), fd)})
				}
			}
		}
		level = next
	}
	return nil
}

func unknownField(md protoreflect.MessageDescriptor, name, part, done string) error {
	var allowed, last []string
	for _, f := range listFields(md) {
		if strings.HasPrefix(f.full, done) {
			allowed = append(allowed, f.name)
			last = append(last, f.field.TextName())
		}
	}
	hint := suggest.Nearest(name, allowed)
	if hint == "" {
		if n := suggest.Nearest(part, last); n != "" {
			hint = n
			if done != "" {
				hint = strings.TrimSuffix(name, part) + n
			}
		}
	}
	if hint != "" {
		hint = fmt.Sprintf(" (did you mean %q?)", hint)
	}
	if len(allowed) == 0 {
		return fmt.Errorf("unknown field %q; the command takes no fields", name)
	}
	return fmt.Errorf("unknown field %q%s; valid fields are %s", name, hint, strings.Join(allowed, ", "))
}

// field is a field that an argument may set.
type field struct {
	// name is the name that the user types.
	name string
	// full is the complete path from the request.
	full  string
	field protoreflect.FieldDescriptor
}

// listFields returns the settable fields in declaration order. A nested field is listed without the
// first part of its path (username instead of player.username) if the shorter name is unambiguous.
func listFields(md protoreflect.MessageDescriptor) []field {
	var out []field
	var walk func(md protoreflect.MessageDescriptor, prefix string, above []protoreflect.FullName)
	walk = func(in protoreflect.MessageDescriptor, prefix string, above []protoreflect.FullName) {
		if slices.Contains(above, in.FullName()) {
			return
		}
		above = append(slices.Clone(above), in.FullName())
		for i := range in.Fields().Len() {
			fd := in.Fields().Get(i)
			full := prefix + fd.TextName()
			f := field{name: full, full: full, field: fd}
			_, short, wrapped := strings.Cut(full, ".")
			if p, err := resolve1(md, short); wrapped && err == nil && p.String() == full {
				f.name = short
			}
			switch {
			case fd.IsMap():
				f.name += ".KEY"
				out = append(out, f)
			case inside(fd):
				if idField(fd.Message()) != nil {
					out = append(out, f)
				}
				walk(fd.Message(), full+".", above)
			default:
				out = append(out, f)
			}
		}
	}
	walk(md, "", nil)
	return out
}

// resolve1 is a simplified version of resolve for use by listFields, which cannot call resolve
// because resolve calls listFields to suggest names in its errors. It searches nested messages only
// for the first part of name.
func resolve1(md protoreflect.MessageDescriptor, name string) (fieldPath, error) {
	var path fieldPath
	first, rest, _ := strings.Cut(name, ".")
	found := search(md, first)
	if len(found) != 1 {
		return path, fmt.Errorf("%q matches %d fields; it must match exactly one", first, len(found))
	}
	path.fields = found[0]
	for rest != "" {
		var part string
		part, rest, _ = strings.Cut(rest, ".")
		if !inside(path.last()) {
			return path, fmt.Errorf("%s is not a message", path)
		}
		fd := byName(path.last().Message(), part)
		if fd == nil {
			return path, fmt.Errorf("%s has no field %q", path, part)
		}
		path.fields = append(path.fields, fd)
	}
	return path, nil
}

// idField returns the string field named id or *_id, or nil unless the message has exactly one.
func idField(md protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	var id protoreflect.FieldDescriptor
	for i := range md.Fields().Len() {
		fd := md.Fields().Get(i)
		if fd.Kind() != protoreflect.StringKind || fd.IsList() || fd.TextName() != "id" && !strings.HasSuffix(fd.TextName(), "_id") {
			continue
		}
		if id != nil {
			return nil
		}
		id = fd
	}
	return id
}

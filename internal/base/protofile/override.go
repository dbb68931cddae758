package protofile

import (
	"maps"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Override replaces the field fd of m, which is at path, with a value that comes from origin, such as a flag. Text is
// taken verbatim, and any other value is written in YAML. Errors are recorded in Faults.
func (f *File) Override(m protoreflect.Message, fd protoreflect.FieldDescriptor, path, value, origin string) {
	f.Replaced(path, origin)
	m.Clear(fd)
	if fd.Kind() == protoreflect.StringKind && !fd.IsList() {
		m.Set(fd, protoreflect.ValueOfString(value))
		return
	}
	own := Parse([]byte(value), "")
	if own.Readable() {
		own.field(own.root, m, fd, path)
	}
	for _, fault := range own.Faults {
		if !strings.HasPrefix(fault.Path, path) { // a syntax error
			fault.Path = path
		}
		f.Faults = append(f.Faults, Fault{File: origin, Path: fault.Path, Message: fault.Message})
	}
}

// Replaced records that the field at path now has a value from origin, so that File.At reports origin as the position
// of the field and of everything in it.
func (f *File) Replaced(path, origin string) {
	if f == nil {
		return
	}
	within := func(p string) bool { return strings.HasPrefix(p, path+".") || strings.HasPrefix(p, path+"[") }
	maps.DeleteFunc(f.lines, func(p string, _ int) bool { return within(p) })
	maps.DeleteFunc(f.origins, func(p, _ string) bool { return within(p) })
	f.origins[path] = origin
}

// Origin returns where the field at path has got its value if it has been replaced, and otherwise "".
func (f *File) Origin(path string) string {
	for ; f != nil && path != ""; path = parent(path) {
		if origin, ok := f.origins[path]; ok {
			return origin
		}
	}
	return ""
}

func parent(path string) string { return path[:max(0, strings.LastIndexAny(path, ".["))] }

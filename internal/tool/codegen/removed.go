package codegen

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckRemoved rejects .proto changes that would make existing log records or database rows
// unreadable. A Concern cannot be removed. A removed command must be listed in the option
// (rkcy.v1.commands).retired, and a removed field or enum value of a stored message must be reserved.
//
// CheckRemoved compares the plugin's files with the descriptors embedded in the previously
// generated code under dir, so it needs no separate record of earlier versions. The plugin must have all files
// whose code is there.
func CheckRemoved(plugin *protogen.Plugin, dir string) error {
	before, err := generatedWith(dir)
	if err != nil || len(before.GetFile()) == 0 {
		return err
	}
	old, err := protodesc.FileOptions{AllowUnresolvable: true}.NewFiles(before)
	if err != nil {
		return fmt.Errorf("the code in %s: %w", dir, err)
	}
	r := &removal{now: map[protoreflect.FullName]*concernCommands{}, seen: map[protoreflect.FullName]bool{}}
	for _, f := range plugin.Files {
		r.known(f)
	}
	old.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := range f.Messages().Len() {
			if m := f.Messages().Get(i); proto.HasExtension(m.Options(), rkcyv1.E_Concern) {
				r.concern(m)
			}
		}
		for i := range f.Services().Len() {
			r.service(f.Services().Get(i))
		}
		return true
	})
	if len(r.errs) == 0 {
		return nil
	}
	return fmt.Errorf("%w\nThese checks protect stored data. If there is none yet, delete the *.pb.go files in %s and generate again",
		errors.Join(r.errs...), dir)
}

// removal holds the state of CheckRemoved's search for removed commands, fields and enum values.
type removal struct {
	now  map[protoreflect.FullName]*concernCommands
	seen map[protoreflect.FullName]bool
	errs []error
}

// concernCommands holds a Concern's current and retired commands.
type concernCommands struct {
	message protoreflect.MessageDescriptor
	methods map[protoreflect.Name]protoreflect.MethodDescriptor
	retired map[string]bool
}

func (r *removal) errorf(d protoreflect.Descriptor, format string, args ...any) {
	r.errs = append(r.errs, fmt.Errorf("%s: %s: %s", position(d), describe(d), fmt.Sprintf(format, args...)))
}

// known records the Concerns in a file and their commands.
func (r *removal) known(f *protogen.File) {
	for _, m := range f.Messages {
		if proto.HasExtension(m.Desc.Options(), rkcyv1.E_Concern) {
			r.now[m.Desc.FullName()] = &concernCommands{
				message: m.Desc, methods: map[protoreflect.Name]protoreflect.MethodDescriptor{}, retired: map[string]bool{},
			}
		}
	}
	for _, s := range f.Services {
		concern, retired := commandsOf(s.Desc)
		now := r.now[concern]
		if now == nil {
			continue
		}
		for _, m := range s.Methods {
			now.methods[m.Desc.Name()] = m.Desc
		}
		for _, name := range retired {
			now.retired[name] = true
		}
	}
}

// concern compares a Concern's old message with its new one, which may have been renamed.
func (r *removal) concern(old protoreflect.MessageDescriptor) {
	name, isConfig := storedName(old)
	// Try the same message first, because the Concerns of different packages can have the same name.
	for _, message := range slices.Concat([]protoreflect.FullName{old.FullName()}, slices.Sorted(maps.Keys(r.now))) {
		now := r.now[message]
		if now == nil {
			continue
		}
		if other, _ := storedName(now.message); other == name {
			r.now[old.FullName()] = now // the old services refer to the old message
			r.message(old, now.message)
			return
		}
	}
	if !isConfig { // a config Concern has no transactions and no rows
		r.errs = append(r.errs, fmt.Errorf("%s: %s: the Concern %s was removed, but the log and its table may still contain it; "+
			"restore it or, if you have renamed its message, set option (rkcy.v1.concern).name = %[3]q",
			old.ParentFile().Path(), describe(old), name))
	}
}

// storedName returns the name of the Concern that a message defines.
func storedName(m protoreflect.MessageDescriptor) (name string, isConfig bool) {
	options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	return cmp.Or(options.GetName(), ConcernName(string(m.Name()))), options.GetConfig()
}

// commandsOf returns the Concern whose commands a service defines, and its retired commands.
func commandsOf(s protoreflect.ServiceDescriptor) (concern protoreflect.FullName, retired []string) {
	options, ok := proto.GetExtension(s.Options(), rkcyv1.E_Commands).(*rkcyv1.CommandsOptions)
	if !ok || options == nil {
		return "", nil
	}
	return s.ParentFile().Package().Append(protoreflect.Name(options.GetConcern())), options.GetRetired()
}

func (r *removal) service(s protoreflect.ServiceDescriptor) {
	concern, retired := commandsOf(s)
	now := r.now[concern]
	if now == nil {
		return
	}
	for i := range s.Methods().Len() {
		m := s.Methods().Get(i)
		switch next := now.methods[m.Name()]; {
		case next != nil:
			r.message(m.Input(), next.Input())
			r.message(m.Output(), next.Output())
		case !now.retired[string(m.Name())]:
			r.errorf(now.message, "the command %[1]s was removed, but delayed transactions may still use it. "+
				"Keep it until they have finished; then add the entry {retired: %[1]q} to option (rkcy.v1.commands)", m.Name())
		}
	}
	for _, name := range retired {
		if !now.retired[name] && now.methods[protoreflect.Name(name)] == nil {
			r.errorf(now.message, "the command %s must stay retired so that its name is not reused; "+
				"restore the entry {retired: %[1]q} in option (rkcy.v1.commands)", name)
		}
	}
}

// The message method compares the old and new definitions of a stored message, and of the messages and enums in
// its fields. It records an error for each field that was removed without reserving its number, each incompatible
// change of type, and each reserved number that is no longer reserved.
func (r *removal) message(old, now protoreflect.MessageDescriptor) {
	if r.seen[old.FullName()] || old.IsPlaceholder() || now.IsPlaceholder() {
		return
	}
	r.seen[old.FullName()] = true
	for i := range old.Fields().Len() {
		was := old.Fields().Get(i)
		is := now.Fields().ByNumber(was.Number())
		switch {
		case is == nil && !now.ReservedRanges().Has(was.Number()):
			r.errorf(now, "field %s = %d was removed, but stored data may still contain it; add \"reserved %[2]d;\" to the message",
				was.Name(), was.Number())
		case is == nil:
		case wireKind(was) != wireKind(is) || was.IsList() != is.IsList() || was.IsMap() != is.IsMap():
			r.errorf(is, "number %d had the type %s, and stored data still has that type; "+
				"give the field a new number, and add \"reserved %[1]d;\" to the message", was.Number(), kindText(was))
		case was.Enum() != nil && is.Enum() != nil:
			r.enum(was.Enum(), is.Enum())
		case was.Message() != nil && is.Message() != nil:
			r.message(was.Message(), is.Message())
		}
	}
	for i := range old.ReservedRanges().Len() {
		from, to := old.ReservedRanges().Get(i)[0], old.ReservedRanges().Get(i)[1]
		for n := from; n < to; n++ {
			if !now.ReservedRanges().Has(n) {
				r.errorf(now, "number %d was reserved because stored data may contain it; restore \"reserved %[1]d;\" in the message", n)
				break
			}
			if to-from > 1000 {
				break // check only the start of a huge range, such as "to max"
			}
		}
	}
}

func (r *removal) enum(old, now protoreflect.EnumDescriptor) {
	if r.seen[old.FullName()] || old.IsPlaceholder() || now.IsPlaceholder() {
		return
	}
	r.seen[old.FullName()] = true
	for i := range old.Values().Len() {
		v := old.Values().Get(i)
		if now.Values().ByNumber(v.Number()) == nil && !now.ReservedRanges().Has(v.Number()) {
			r.errorf(now, "value %s = %d was removed, but stored data may still contain it; add \"reserved %[2]d;\" to the enum",
				v.Name(), v.Number())
		}
	}
}

// wireKind returns a canonical kind for a field, such that two fields have the same canonical kind
// if their wire encodings are compatible.
func wireKind(f protoreflect.FieldDescriptor) protoreflect.Kind {
	switch k := f.Kind(); k {
	case protoreflect.Int32Kind, protoreflect.Uint32Kind, protoreflect.Int64Kind, protoreflect.Uint64Kind, protoreflect.EnumKind:
		return protoreflect.Int64Kind
	case protoreflect.Sint32Kind:
		return protoreflect.Sint64Kind
	case protoreflect.Fixed32Kind:
		return protoreflect.Sfixed32Kind
	case protoreflect.Fixed64Kind:
		return protoreflect.Sfixed64Kind
	default:
		return k
	}
}

func kindText(f protoreflect.FieldDescriptor) string {
	switch {
	case f.IsMap():
		return "a map"
	case f.IsList():
		return "repeated " + f.Kind().String()
	}
	return f.Kind().String()
}

// generatedWith returns the file descriptors embedded in the generated code in a directory tree.
func generatedWith(dir string) (*descriptorpb.FileDescriptorSet, error) {
	set := &descriptorpb.FileDescriptorSet{}
	known := map[string]bool{}
	names, err := compile.Find(dir, ".pb.go")
	if errors.Is(err, fs.ErrNotExist) {
		return set, nil
	}
	for _, name := range names {
		path := filepath.Join(dir, name)
		source, err := os.ReadFile(path) //nolint:gosec // the path is inside the user's own project
		if err != nil {
			return nil, err
		}
		raw := rawDescriptor(source)
		if raw == "" {
			continue
		}
		file := &descriptorpb.FileDescriptorProto{}
		if err := proto.Unmarshal([]byte(raw), file); err != nil {
			return nil, fmt.Errorf("%s: decode descriptor: %w", path, err)
		}
		if !known[file.GetName()] {
			known[file.GetName()] = true
			set.File = append(set.File, file)
		}
	}
	return set, err
}

// rawDescriptor returns the value of the descriptor constant in a protoc-gen-go output file, or ""
// if there is none.
func rawDescriptor(source []byte) string {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		return "" // ignore a file that does not parse; it is about to be regenerated
	}
	for _, d := range file.Decls {
		constants, ok := d.(*ast.GenDecl)
		if !ok || constants.Tok != token.CONST {
			continue
		}
		for _, s := range constants.Specs {
			if c, ok := s.(*ast.ValueSpec); ok && strings.HasSuffix(c.Names[0].Name, "_rawDesc") && len(c.Values) == 1 {
				return literalText(c.Values[0])
			}
		}
	}
	return ""
}

func literalText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return literalText(e.X) + literalText(e.Y)
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	}
	return ""
}

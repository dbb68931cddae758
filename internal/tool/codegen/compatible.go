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

	"github.com/rocketcycle/rocketcycle/internal/storage/compat"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckCompatible rejects .proto changes that would alter the meaning of stored data: of instances, and of the requests
// and responses of commands and functions. Package compat has the rules for their messages. Besides, a Concern cannot be
// removed, and a removed command must be listed in the option (rkcy.v1.commands).retired.
//
// CheckCompatible compares the plugin's files with the descriptors embedded in the previously
// generated code under dir, so it needs no separate record of earlier versions. The plugin must have all files
// whose code is there.
func CheckCompatible(plugin *protogen.Plugin, dir string) error {
	before, err := generatedWith(dir)
	if err != nil || len(before.GetFile()) == 0 {
		return err
	}
	old, err := protodesc.FileOptions{AllowUnresolvable: true}.NewFiles(before)
	if err != nil {
		return fmt.Errorf("the code in %s: %w", dir, err)
	}
	r := &evolution{
		now:     map[protoreflect.FullName]*concernCommands{},
		methods: map[protoreflect.FullName]protoreflect.MethodDescriptor{},
	}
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
			r.commands(f.Services().Get(i))
			r.functions(f.Services().Get(i))
		}
		return true
	})
	if len(r.problems) == 0 {
		return nil
	}
	slices.Sort(r.problems)
	problems := slices.Compact(r.problems) // several commands and functions may share a message
	return fmt.Errorf("%s\nThese checks protect stored data, including calls that are scheduled or still running. "+
		"If there is none that you need, delete the *.pb.go files in %s and generate again", strings.Join(problems, "\n"), dir)
}

// evolution holds the current definitions, and the problems that CheckCompatible has found in the step to them.
type evolution struct {
	now      map[protoreflect.FullName]*concernCommands
	methods  map[protoreflect.FullName]protoreflect.MethodDescriptor
	problems []string
}

// concernCommands holds a Concern's current and retired commands.
type concernCommands struct {
	message protoreflect.MessageDescriptor
	methods map[protoreflect.Name]protoreflect.MethodDescriptor
	retired map[string]bool
}

func (r *evolution) errorf(d protoreflect.Descriptor, format string, args ...any) {
	r.problems = append(r.problems, fmt.Sprintf("%s: %s: %s", position(d), describe(d), fmt.Sprintf(format, args...)))
}

// known records the Concerns in a file, their commands, and all other methods.
func (r *evolution) known(f *protogen.File) {
	for _, m := range f.Messages {
		if proto.HasExtension(m.Desc.Options(), rkcyv1.E_Concern) {
			r.now[m.Desc.FullName()] = &concernCommands{
				message: m.Desc, methods: map[protoreflect.Name]protoreflect.MethodDescriptor{}, retired: map[string]bool{},
			}
		}
	}
	for _, s := range f.Services {
		for _, m := range s.Methods {
			r.methods[m.Desc.FullName()] = m.Desc
		}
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
func (r *evolution) concern(old protoreflect.MessageDescriptor) {
	name, isConfig := storedName(old)
	// Try the same message first, because the Concerns of different packages can have the same name.
	for _, message := range slices.Concat([]protoreflect.FullName{old.FullName()}, slices.Sorted(maps.Keys(r.now))) {
		now := r.now[message]
		if now == nil {
			continue
		}
		if other, _ := storedName(now.message); other == name {
			r.now[old.FullName()] = now // the old services refer to the old message
			r.report(compat.CompareConcern(name, old, now.message))
			return
		}
	}
	if !isConfig { // a config Concern has no transactions and no rows
		r.problems = append(r.problems, fmt.Sprintf("%s: %s: the Concern %s was removed, but the log and its table may still contain it; "+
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

// commands compares the commands of an old service with the current ones of its Concern.
func (r *evolution) commands(s protoreflect.ServiceDescriptor) {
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
			r.errorf(now.message, "the command %[1]s was removed, but scheduled calls or sagas may still use it. "+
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

// message records the changes between the old and the new definition of a stored message.
func (r *evolution) message(old, now protoreflect.MessageDescriptor) {
	r.report(compat.Compare(old, now))
}

func (r *evolution) report(changes []compat.Change) {
	for _, change := range changes {
		r.errorf(change.At, "%s", change.Problem)
	}
}

// functions compares the functions of an old service with those that still have their names. Whether one may be
// removed depends on its pending calls, which only the dry run of a release can count.
func (r *evolution) functions(s protoreflect.ServiceDescriptor) {
	for i := range s.Methods().Len() {
		m := s.Methods().Get(i)
		options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Function).(*rkcyv1.FunctionOptions)
		// Other methods store at most a command. A read-only function is rarely kept for later, so it too is left to the
		// dry run.
		if next := r.methods[m.FullName()]; next != nil && options != nil && !options.GetReadOnly() {
			r.message(m.Input(), next.Input())
			r.message(m.Output(), next.Output())
		}
	}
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
		source, err := os.ReadFile(path)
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

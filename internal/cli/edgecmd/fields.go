package edgecmd

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// Fields exposes the fields of a request as a command's arguments and flags. A flag is named after
// its field, without a unit or plural suffix: older_than_ms becomes --older-than 10m, since_ms
// becomes --since with an age or a time, and states becomes the repeatable --state.
type Fields struct {
	cmd   *cobra.Command
	input protoreflect.MessageDescriptor
	// args are the positional fields.
	args []*fieldValue
	// least is the number of required positional arguments.
	least int
	flags []*fieldValue
}

// NewFields adds the fields of m's request to cmd. Fields named in cmd.Use, as in "show CONCERN
// [OFFSET...]", become positional arguments. All other fields become flags, except those that the
// without parameter excludes.
func NewFields(cmd *cobra.Command, m protoreflect.MethodDescriptor, c Comments, without ...string) *Fields {
	f := &Fields{cmd: cmd, input: m.Input()}
	all := listFields(m.Input())
	for _, word := range strings.Fields(cmd.Use)[1:] {
		name := strings.ToLower(strings.Trim(word, "[].-"))
		i := slices.IndexFunc(all, func(x field) bool { return flagName(x.field) == name })
		if i < 0 {
			continue
		}
		f.args = append(f.args, &fieldValue{field: all[i], input: f.input})
		all = slices.Delete(all, i, i+1)
		if !strings.HasPrefix(word, "[") {
			f.least++
		}
	}
	for _, x := range all {
		name := flagName(x.field)
		if slices.Contains(without, string(x.field.Name())) || cmd.Flags().Lookup(name) != nil {
			continue
		}
		v := &fieldValue{field: x, input: f.input}
		f.flags = append(f.flags, v)
		short := ""
		if name == "details" {
			short = "d"
		}
		help := usage(c.Field(m, x.full))
		if isTimestamp(x.field) {
			help += " (an age like 10m, or an RFC 3339 time)"
		}
		flag := cmd.Flags().VarPF(v, name, short, help)
		if v.Type() == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
	return f
}

// Args returns the number of fields that are positional arguments.
func (f *Fields) Args() int { return len(f.args) }

// flagName returns a field's name on the command line.
func flagName(fd protoreflect.FieldDescriptor) string {
	name := strings.TrimSuffix(strings.TrimSuffix(string(fd.Name()), "_ms"), "_id")
	if name == "page_size" {
		return "limit"
	}
	if fd.IsList() {
		name = strings.TrimSuffix(name, "s")
	}
	return strings.ReplaceAll(name, "_", "-")
}

// usage converts a field's comment to a flag's help text.
func usage(comment string) string {
	text := strings.Join(strings.Fields(comment), " ")
	text = strings.ReplaceAll(strings.TrimSuffix(text, "."), ", in ms", "")
	if text == "" {
		return text
	}
	return strings.ToLower(text[:1]) + text[1:]
}

// Request builds the request from args and the flags. An error names the invalid argument or flag.
func (f *Fields) Request(args []string) (proto.Message, error) {
	most := len(f.args)
	if most > 0 && f.args[most-1].field.field.IsList() {
		most = max(most, len(args))
	}
	if len(args) < f.least || len(args) > most {
		_, want, _ := strings.Cut(f.cmd.Use, " ")
		if want == "" {
			want = "no argument"
		}
		return nil, usagef("%s takes %s, but got %d; see %s --help", f.cmd.CommandPath(), want, len(args), f.cmd.CommandPath())
	}
	request := NewMessage(f.input)
	s := newSetter(request.ProtoReflect())
	for i, a := range args {
		v := f.args[min(i, len(f.args)-1)]
		if err := v.into(s, a); err != nil {
			return nil, usagef("%s: %w", strings.ToUpper(flagName(v.field.field)), err)
		}
	}
	for _, v := range f.flags {
		for _, text := range v.given {
			if err := v.into(s, text); err != nil {
				return nil, usagef("--%s: %w", flagName(v.field.field), err)
			}
		}
	}
	return request, nil
}

// NewMessage returns an empty message. It uses the generated type if that is linked in, and a
// dynamic message otherwise.
func NewMessage(md protoreflect.MessageDescriptor) proto.Message {
	if t, err := protoregistry.GlobalTypes.FindMessageByName(md.FullName()); err == nil {
		return t.New().Interface()
	}
	return dynamicpb.NewMessage(md)
}

// Fault converts a validation error to a usage error. If the error text contains the name of a
// request field followed by a colon, it is rewritten to name the corresponding flag or argument.
func (f *Fields) Fault(err error) error {
	text := err.Error()
	for _, v := range slices.Concat(f.args, f.flags) {
		_, rest, found := strings.Cut(text, string(v.field.field.Name())+": ")
		if !found {
			continue
		}
		if slices.Contains(f.args, v) {
			return usagef("%s: %s", strings.ToUpper(flagName(v.field.field)), rest)
		}
		return usagef("--%s: %s", flagName(v.field.field), rest)
	}
	return &ExitError{Code: ExitUsage, Err: err}
}

// NameSwitch is like Fault for the error of a call, which may be nil. It rewrites only a refusal that begins with the
// field of a boolean flag. An application's own error could begin with a word such as "reason" or "version".
func (f *Fields) NameSwitch(err error) error {
	if err == nil {
		return nil
	}
	for _, v := range f.flags {
		rest, found := strings.CutPrefix(err.Error(), "INVALID_ARGUMENT: "+string(v.field.field.Name())+": ")
		if found && v.Type() == "bool" {
			return usagef("--%s: %s", flagName(v.field.field), rest)
		}
	}
	return err
}

// Complete sets up shell completion for flags and arguments. values returns the candidates for a
// field.
func (f *Fields) Complete(values func(field string) []string) {
	for _, v := range f.flags {
		if list := values(string(v.field.field.Name())); len(list) > 0 {
			_ = f.cmd.RegisterFlagCompletionFunc(flagName(v.field.field), cobra.FixedCompletions(list, cobra.ShellCompDirectiveNoFileComp))
		}
	}
	f.cmd.ValidArgsFunction = func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(f.args) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return values(string(f.args[len(args)].field.field.Name())), cobra.ShellCompDirectiveNoFileComp
	}
}

// fieldValue adapts a request field to pflag.Value.
type fieldValue struct {
	field field
	input protoreflect.MessageDescriptor
	given []string
}

// String implements pflag.Value.
func (v *fieldValue) String() string { return strings.Join(v.given, ",") }

// Type implements pflag.Value.
func (v *fieldValue) Type() string {
	fd := v.field.field
	switch {
	case fd.IsList():
		return "strings"
	case isTimestamp(fd):
		return "time"
	case strings.HasSuffix(string(fd.Name()), "_ms"):
		return "duration"
	case fd.Kind() == protoreflect.BoolKind:
		return "bool"
	case fd.Kind() == protoreflect.StringKind:
		return "string"
	case fd.Message() != nil:
		return "json"
	}
	return "int"
}

// Set implements pflag.Value.
func (v *fieldValue) Set(text string) error {
	texts := []string{text}
	if v.field.field.IsList() {
		texts = strings.Split(text, ",")
	} else {
		v.given = nil
	}
	for _, one := range texts {
		if err := v.into(newSetter(dynamicpb.NewMessage(v.input)), one); err != nil {
			return err
		}
	}
	v.given = append(v.given, texts...)
	return nil
}

// into parses text and sets the field in s's request.
func (v *fieldValue) into(s *setter, text string) error {
	value, fd := text, v.field.field
	switch d, err := time.ParseDuration(text); {
	case !strings.HasSuffix(string(fd.Name()), "_ms"):
	case isTimestamp(fd) && err == nil && d >= 0:
		value = fmt.Sprint(quantity.FloorUnixMs(time.Now().Add(-d)))
	case isTimestamp(fd):
		t, err := time.Parse(time.RFC3339, text)
		if err != nil {
			return fmt.Errorf("%q is neither an age like 10m nor a time like 2026-01-31T12:00:00Z", text)
		}
		value = fmt.Sprint(quantity.FloorUnixMs(t))
	case err != nil:
		return fmt.Errorf("%q is not a duration like 10m", text)
	case d < 0:
		return fmt.Errorf("%q is negative; use a duration such as 10m", text)
	default:
		value = fmt.Sprint(quantity.CeilMs(d))
	}
	path, err := resolve(v.input, v.field.full)
	if err != nil {
		return err
	}
	return s.set(path, value)
}

// isTimestamp reports whether a millisecond field is a point in time, as opposed to a duration.
func isTimestamp(fd protoreflect.FieldDescriptor) bool {
	return fd.Name() == "since_ms" || fd.Name() == "until_ms"
}

// Comments holds the .proto comments of methods and fields, as found in the generated OpenAPI
// documents.
type Comments map[string]string

// Method returns the first paragraph of a method's comment and the remaining paragraphs.
func (c Comments) Method(m protoreflect.MethodDescriptor) (summary, more string) {
	id := operation(m)
	return c[id], c[id+"+"]
}

// Field returns the comment of a field of a method's request, by its path.
func (c Comments) Field(m protoreflect.MethodDescriptor, path string) string {
	return c[operation(m)+"."+anyCase(path)]
}

// anyCase normalizes a field path, since OpenAPI spells properties as older_than_ms and parameters
// as olderThanMs.
func anyCase(path string) string { return strings.ToLower(strings.ReplaceAll(path, "_", "")) }

func operation(m protoreflect.MethodDescriptor) string {
	return string(m.Parent().Name()) + "_" + string(m.Name())
}

// schema is an OpenAPI schema object.
type schema struct {
	Description string
	Ref         string `json:"$ref"`
	AllOf       []schema
	Properties  map[string]schema
}

// ReadComments extracts the comments from OpenAPI documents. It skips anything it cannot parse,
// since that only shortens the help.
func ReadComments(documents ...[]byte) Comments {
	c := Comments{}
	for _, document := range documents {
		var doc struct {
			Paths      map[string]map[string]json.RawMessage
			Components struct{ Schemas map[string]schema }
		}
		if json.Unmarshal(document, &doc) != nil {
			continue
		}
		var add func(id string, s schema)
		add = func(id string, s schema) {
			if strings.Count(id, ".") > 3 { // messages may be recursive
				return
			}
			for _, of := range append(s.AllOf, s) {
				if of.Ref != "" {
					s = doc.Components.Schemas[of.Ref[strings.LastIndexByte(of.Ref, '/')+1:]]
				}
			}
			for name, p := range s.Properties {
				c[id+"."+anyCase(name)] = p.Description
				add(id+"."+anyCase(name), p)
			}
		}
		for _, item := range doc.Paths {
			for _, raw := range item {
				var op struct {
					OperationID, Summary, Description string
					Parameters                        []struct{ Name, Description string }
					RequestBody                       struct {
						Content map[string]struct{ Schema schema }
					}
				}
				if json.Unmarshal(raw, &op) != nil || op.OperationID == "" {
					continue
				}
				c[op.OperationID], c[op.OperationID+"+"] = op.Summary, op.Description
				for _, p := range op.Parameters {
					c[op.OperationID+"."+anyCase(p.Name)] = p.Description
				}
				for _, content := range op.RequestBody.Content {
					add(op.OperationID, content.Schema)
				}
			}
		}
	}
	return c
}

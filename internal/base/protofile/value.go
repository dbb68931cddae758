package protofile

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
)

const (
	// maxNesting limits the nesting depth and the length of alias chains.
	maxNesting = 64
	// maxLooks limits the number of nodes resolved, because nested aliases can expand a short file
	// exponentially.
	maxLooks = 2_000_000
)

// resolve follows anchors, aliases and tags to the node that holds a value. It returns nil on
// error.
func (f *File) resolve(n ast.Node, path string) ast.Node {
	f.looks++
	if f.looks >= maxLooks {
		if f.looks == maxLooks {
			f.fault(n, path, "the file is too large after expanding aliases")
		}
		return nil
	}
	at := n
	for range maxNesting {
		switch node := n.(type) {
		case *ast.AnchorNode:
			f.anchors[node.Name.GetToken().Value] = node.Value
			n = node.Value
		case *ast.AliasNode:
			name := node.Value.GetToken().Value
			target, ok := f.anchors[name]
			if !ok {
				f.fault(at, path, "alias *%s has no anchor before it", name)
				return nil
			}
			n = target
		case *ast.TagNode:
			n = node.Value
		default:
			return n
		}
	}
	f.fault(at, path, "aliases form a cycle")
	return nil
}

// object reads a mapping into a message.
func (f *File) object(n ast.Node, m protoreflect.Message, path string) {
	f.depth++
	if f.depth > maxNesting {
		f.fault(n, path, "nested too deeply")
		return
	}
	defer func() { f.depth-- }()
	node := f.resolve(n, path)
	if node == nil {
		return
	}
	md := m.Descriptor()
	entries, ok := entriesOf(node)
	if !ok {
		f.fault(n, path, "found %s, expected the fields %s", kindOf(node), fieldNames(md))
		return
	}
	seen := map[protoreflect.FullName]string{}
	for _, e := range entries {
		name := e.Key.GetToken().Value
		at := strings.TrimPrefix(path+"."+name, ".")
		fd := jsonfield.Of(md, name)
		if fd == nil {
			names := fieldNames(md)
			f.fault(e.Key, at, "unknown field%s; valid fields are %s", suggest.Hint(name, strings.Split(names, ", ")), names)
			continue
		}
		target := fd.FullName()
		if one := fd.ContainingOneof(); one != nil {
			target = one.FullName()
		}
		if other, twice := seen[target]; twice {
			if other != name { // exact duplicates were reported by Parse
				f.fault(e.Key, at, "conflicts with %s, which is already set", other)
			}
			continue
		}
		seen[target] = name
		f.lines[at] = lineOf(e.Key)
		f.field(e.Value, m, fd, at)
	}
}

// field sets one field to the value of a node.
func (f *File) field(n ast.Node, m protoreflect.Message, fd protoreflect.FieldDescriptor, path string) {
	node := f.resolve(n, path)
	if node == nil || node.Type() == ast.NullType {
		return // null leaves the field unset
	}
	switch {
	case fd.IsMap():
		entries, ok := entriesOf(node)
		if !ok {
			f.fault(n, path, "found %s, expected a mapping", kindOf(node))
			return
		}
		for _, e := range entries {
			key := e.Key.GetToken().Value
			f.lines[path+"."+key] = lineOf(e.Key)
			value, err := f.value(e.Value, fd.MapValue())
			f.set(e.Key, m, fd, map[string]any{key: value}, err, path+"."+key)
		}
	case fd.IsList():
		list, ok := node.(*ast.SequenceNode)
		if !ok {
			f.fault(n, path, "found %s, expected a list", kindOf(node))
			return
		}
		for i, item := range list.Values {
			at := fmt.Sprintf("%s[%d]", path, i)
			f.lines[at] = lineOf(item)
			if nested(fd) {
				f.object(item, m.Mutable(fd).List().AppendMutable().Message(), at)
				continue
			}
			value, err := f.value(item, fd)
			f.set(item, m, fd, []any{value}, err, at)
		}
	case nested(fd):
		f.object(n, m.Mutable(fd).Message(), path)
	default:
		value, err := f.value(n, fd)
		f.set(n, m, fd, value, err, path)
	}
}

// nested reports whether a field is a message that is written as a mapping of its fields, unlike
// the well-known types.
func nested(fd protoreflect.FieldDescriptor) bool {
	return fd.Message() != nil && !strings.HasPrefix(string(fd.Message().FullName()), "google.protobuf.")
}

var (
	protojsonPrefix = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\):[\s\x{a0}]*)?`)
	invalidValue    = regexp.MustCompile(`^invalid value for (\w+) field \w+: (.*)$`)
)

// set decodes one value with protojson and merges it into m. The err argument is the error, if any,
// from converting the node to that value; if it is not nil, set only records it as a fault.
func (f *File) set(n ast.Node, m protoreflect.Message, fd protoreflect.FieldDescriptor, value any, err error, path string) {
	one := m.New().Interface()
	var raw []byte
	if err == nil {
		raw, err = json.Marshal(map[string]any{fd.TextName(): value})
	}
	if err == nil {
		err = protojson.Unmarshal(raw, one)
	}
	if err == nil {
		err = jsonfield.CheckNumbers(raw, m.Descriptor())
	}
	if err != nil {
		f.fault(n, path, "%s", reason(err, fd))
		return
	}
	proto.Merge(m.Interface(), one)
}

// reason rewrites a protojson error for the author of the file.
func reason(err error, fd protoreflect.FieldDescriptor) string {
	text := protojsonPrefix.ReplaceAllString(err.Error(), "")
	invalid := invalidValue.FindStringSubmatch(text)
	if invalid == nil {
		return text
	}
	switch kind := invalid[1]; {
	case kind == "bool":
		text = "true or false"
	case kind == "enum":
		if fd.IsMap() {
			fd = fd.MapValue()
		}
		names := make([]string, fd.Enum().Values().Len())
		for i := range names {
			names[i] = string(fd.Enum().Values().Get(i).Name())
		}
		text = "known; allowed are " + strings.Join(names, ", ")
	case strings.Contains(kind, "int"), strings.Contains(kind, "fixed"):
		text = "a whole number of type " + kind
	default:
		return text
	}
	return invalid[2] + " is not " + text
}

// value converts a node to protojson input for one value of a field. A string field accepts
// unquoted numbers and booleans verbatim.
func (f *File) value(n ast.Node, fd protoreflect.FieldDescriptor) (any, error) {
	if fd.Kind() == protoreflect.StringKind {
		switch node := f.resolve(n, "").(type) {
		case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode:
			return node.GetToken().Value, nil
		case *ast.SequenceNode, *ast.MappingNode, *ast.MappingValueNode:
			return nil, fmt.Errorf("found %s, expected text", kindOf(node))
		}
	}
	return f.plain(n, 0)
}

// plain converts a node to a value that encoding/json can marshal.
func (f *File) plain(n ast.Node, depth int) (any, error) {
	if depth > maxNesting {
		return nil, fmt.Errorf("the value is nested too deeply; at most %d levels are allowed", maxNesting)
	}
	switch node := f.resolve(n, "").(type) {
	case nil:
		return nil, errors.New("the value cannot be read")
	case *ast.NullNode:
		return nil, nil // nil stands for null
	case *ast.StringNode:
		return node.Value, nil
	case *ast.LiteralNode:
		return node.Value.Value, nil
	case *ast.BoolNode:
		return node.Value, nil
	case *ast.IntegerNode:
		return node.Value, nil
	case *ast.FloatNode:
		return node.Value, nil
	case *ast.NanNode:
		return "NaN", nil
	case *ast.InfinityNode:
		if math.IsInf(node.Value, -1) {
			return "-Infinity", nil
		}
		return "Infinity", nil
	case *ast.SequenceNode:
		list := make([]any, len(node.Values))
		for i, item := range node.Values {
			var err error
			list[i], err = f.plain(item, depth+1)
			if err != nil {
				return nil, err
			}
		}
		return list, nil
	default:
		entries, ok := entriesOf(node)
		if !ok {
			return nil, fmt.Errorf("found %s, expected a value", kindOf(node))
		}
		object := map[string]any{}
		for _, e := range entries {
			value, err := f.plain(e.Value, depth+1)
			if err != nil {
				return nil, err
			}
			object[e.Key.GetToken().Value] = value
		}
		return object, nil
	}
}

// lineOf returns the line on which a node starts, or 0 if it is unknown. A block mapping starts at
// its first key.
func lineOf(n ast.Node) int {
	if m, ok := n.(*ast.MappingNode); ok && len(m.Values) > 0 && !m.IsFlowStyle {
		n = m.Values[0].Key
	}
	if v, ok := n.(*ast.MappingValueNode); ok {
		n = v.Key
	}
	if n == nil {
		return 0
	}
	if t := n.GetToken(); t != nil && t.Position != nil {
		return t.Position.Line
	}
	return 0
}

// entriesOf returns the names and values of a mapping.
func entriesOf(n ast.Node) ([]*ast.MappingValueNode, bool) {
	switch m := n.(type) {
	case *ast.MappingNode:
		return m.Values, true
	case *ast.MappingValueNode:
		return []*ast.MappingValueNode{m}, true
	}
	return nil, false
}

// kindOf describes a node's type for error messages.
func kindOf(n ast.Node) string {
	switch n.(type) {
	case *ast.StringNode, *ast.LiteralNode:
		return "text"
	case *ast.IntegerNode, *ast.FloatNode, *ast.InfinityNode, *ast.NanNode:
		return "a number"
	case *ast.BoolNode:
		return "true or false"
	case *ast.NullNode:
		return "nothing"
	case *ast.SequenceNode:
		return "a list"
	case *ast.MappingNode, *ast.MappingValueNode:
		return "a mapping"
	}
	return "a " + strings.ToLower(n.Type().String())
}

func fieldNames(d protoreflect.MessageDescriptor) string {
	names := make([]string, d.Fields().Len())
	for i := range names {
		names[i] = d.Fields().Get(i).TextName()
	}
	return strings.Join(names, ", ")
}

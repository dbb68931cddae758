package protofile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// File is a parsed file that contains one document. It is not safe for concurrent use.
type File struct {
	// Faults holds the errors found so far.
	Faults Faults

	name    string
	root    ast.Node
	anchors map[string]ast.Node
	lines   map[string]int    // line numbers by field path
	origins map[string]string // where the replaced fields have got their values, by field path
	depth   int
	looks   int // number of nodes resolved so far
}

// Parse parses data as YAML, or as JSON if name ends in .json. name is also used in error messages.
// Syntax errors are recorded in Faults.
func Parse(data []byte, name string) *File {
	f := &File{name: name, anchors: map[string]ast.Node{}, lines: map[string]int{}, origins: map[string]string{}}
	data = reload.Text(data) // the file may be embedded in the program
	if !utf8.Valid(data) {
		f.add(0, "", "the file is not valid UTF-8")
		return f
	}
	if strings.EqualFold(filepath.Ext(name), ".json") {
		if err := json.Unmarshal(data, new(json.RawMessage)); err != nil {
			line := 0
			if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
				line = 1 + bytes.Count(data[:min(int(syntax.Offset), len(data))], []byte("\n"))
			}
			f.add(line, "", "not valid JSON: %v", err)
			return f
		}
	}
	tree, err := parser.ParseBytes(data, 0, parser.AllowDuplicateMapKey()) // duplicates are reported below, along with other errors
	if err != nil {
		line, message := 0, err.Error()
		if y, ok := errors.AsType[yaml.Error](err); ok {
			message = y.GetMessage()
			if t := y.GetToken(); t != nil && t.Position != nil {
				line = t.Position.Line
			}
		}
		f.add(line, "", "%s", message)
		return f
	}
	for _, doc := range tree.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.CommentType:
		case f.root != nil:
			f.add(lineOf(doc.Body), "", "a second document starts here; only one is allowed")
		default:
			f.root = doc.Body
		}
	}
	if f.root == nil {
		f.add(0, "", "the file is empty; an empty list is written []")
		return f
	}
	ast.Walk(&duplicates{f}, f.root)
	return f
}

// Readable reports whether the file contains a document that could be parsed.
func (f *File) Readable() bool { return f.root != nil }

// Message reads the document into m.
func (f *File) Message(m proto.Message) {
	if f.root != nil {
		f.object(f.root, m.ProtoReflect(), "")
	}
}

// List reads a document that is a list of messages. It returns the valid messages and the position
// of each, as a Fault with an empty Message. It returns nil if the document is not a list.
func (f *File) List(create func() proto.Message) (list []proto.Message, places []Fault) {
	if f.root == nil {
		return nil, nil
	}
	node, ok := f.resolve(f.root, "").(*ast.SequenceNode)
	if !ok {
		f.fault(f.root, "", "found %s, expected a list of all instances", kindOf(f.root))
		return nil, nil
	}
	list = []proto.Message{}
	for i, item := range node.Values {
		m, path, known := create(), fmt.Sprintf("[%d]", i), len(f.Faults)
		f.object(item, m.ProtoReflect(), path)
		if len(f.Faults) == known { // skip invalid items, which would cause follow-on errors
			list, places = append(list, m), append(places, Fault{File: f.name, Line: lineOf(item), Path: path})
		}
	}
	return list, places
}

// At returns the position of a field, as a Fault with an empty Message. A missing field has the
// line of its nearest ancestor. If f is nil, only Path is set.
func (f *File) At(path string) Fault {
	if f == nil {
		return Fault{Path: path}
	}
	if origin := f.Origin(path); origin != "" {
		return Fault{File: origin, Path: path}
	}
	for p := path; p != ""; p = parent(p) {
		if line, ok := f.lines[p]; ok {
			return Fault{File: f.name, Line: line, Path: path}
		}
	}
	return Fault{File: f.name, Line: lineOf(f.root), Path: path}
}

func (f *File) add(line int, path, format string, args ...any) {
	f.Faults = append(f.Faults, Fault{File: f.name, Line: line, Path: path, Message: fmt.Sprintf(format, args...)})
}

func (f *File) fault(n ast.Node, path, format string, args ...any) {
	f.add(lineOf(n), path, format, args...)
}

// duplicates reports duplicate keys in mappings.
type duplicates struct{ file *File }

// Visit implements ast.Visitor.
func (d *duplicates) Visit(n ast.Node) ast.Visitor {
	m, ok := n.(*ast.MappingNode)
	if !ok {
		return d
	}
	first := map[string]int{}
	for _, e := range m.Values {
		name := e.Key.GetToken().Value
		if line, known := first[name]; known {
			d.file.fault(e.Key, name, "duplicate key, first defined on line %d", line)
			continue
		}
		first[name] = lineOf(e.Key)
	}
	return d
}

// Fault is one error in a file, or in a message that could have been read from a file.
type Fault struct {
	// File is the file name, the origin of a replaced value, or "" if neither is known.
	File string
	// Line is the 1-based line number, or 0 if it is unknown.
	Line int
	// Path names the field, as in "concerns[1].partitions"; empty for the file as a whole.
	Path string
	// Message describes the error and the allowed values.
	Message string
}

// String returns "file:line: path: message", omitting unknown parts.
func (f Fault) String() string {
	var b strings.Builder
	if f.File != "" {
		b.WriteString(f.File + ":")
	}
	if f.Line > 0 {
		fmt.Fprintf(&b, "%d:", f.Line)
	}
	if b.Len() > 0 {
		b.WriteByte(' ')
	}
	if f.Path != "" {
		b.WriteString(f.Path + ": ")
	}
	b.WriteString(f.Message)
	return b.String()
}

// Faults is a list of errors, printed one per line.
type Faults []Fault

func (f Faults) Error() string {
	lines := make([]string, len(f))
	for i, one := range f {
		lines[i] = one.String()
	}
	return strings.Join(lines, "\n")
}

// Err sorts f by line and returns it as an error, or returns nil if f is empty.
func (f Faults) Err() error {
	if len(f) == 0 {
		return nil
	}
	slices.SortStableFunc(f, func(a, b Fault) int { return a.Line - b.Line })
	return f
}

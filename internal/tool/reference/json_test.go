package reference_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
)

// printed describes what a command prints when it is run with --json.
type printed struct {
	// The field "as" is the text that precedes the type in the page's table: the constant once for
	// a single value, or aList for a list.
	as string
	// The field "what" identifies the printed type. It is a Go type in the form PACKAGE.Name, the
	// full name of a protobuf message, or a plain-text description.
	what string
}

// Values of printed.as.
const (
	once  = ""
	aList = "list of "
)

// jsonCommands describes the output of each command that defines its own --json flag. It omits
// commands that declare their output message in a "response" annotation.
func jsonCommands() map[string]printed {
	return map[string]printed{
		"config show": {aList, "cli.configSet"},
		"db migrate":  {"with --check: " + aList, "cli.tablesStatus"}, "platform acls": {aList, "kafka.ACL"},
		"platform replace":     {once, "cli.replaceResult"},
		"platform build-index": {once, "cli.buildIndexResult"},
		"log recover":          {once, "cli.recoverResult"},
		"db backup":            {once, "cli.backupResult"},
		"db restore":           {once, "cli.backupResult"},
		"db verify":            {once, "cli.verifyResult"},
		"instance load":        {once, "cli.loadResult"},
		"instance repair":      {once, "cli.repairResult"},
		"instance erase":       {once, "cli.eraseResult"},
	}
}

// JSON returns the reference page for the --json output of a program's commands. It reads the
// fields of the output types, and their comments, from the given source directories.
func JSON(program *cobra.Command, folders ...string) (string, error) {
	p := &outputs{types: map[string]*structure{}}
	for _, folder := range folders {
		if err := p.read(folder); err != nil {
			return "", err
		}
	}
	commands := jsonCommands()
	var b strings.Builder
	b.WriteString("# JSON output of commands\n\n" + generatedNote + "This page lists what each command prints with `--json`." + `

* Later versions may add fields, so ignore unknown ones. Existing fields keep their names and meanings.
* A command that finds problems or succeeds only in part prints its output and exits with a nonzero status. ` +
		`A command that fails entirely prints only an error.
* Types whose names start with ` + "`rkcy.`" + ` are protobuf messages, which ` + "`proto/`" + ` defines. Their 64-bit integers are strings.
* The ` + "`edge`" + ` commands that call a method of your service print its response.

| command | output |
|---|---|
`)
	var faults []string
	walk(program, func(c *cobra.Command) {
		name := strings.TrimPrefix(c.CommandPath(), program.Name()+" ")
		out, known := commands[name]
		if m := c.Annotations["response"]; m != "" {
			fmt.Fprintf(&b, "| `%s` | %s |\n", name, strings.ReplaceAll(m, "message `", "`"))
			return
		}
		if has := c.LocalFlags().Lookup("json") != nil; has != known && name != "sim" { // sim belongs to the example
			faults = append(faults, name)
		}
		if known {
			delete(commands, name)
			fmt.Fprintf(&b, "| `%s` | %s%s |\n", name, out.as, p.link(out.what))
		}
	})
	for name := range commands {
		faults = append(faults, name)
	}
	if len(faults) > 0 {
		slices.Sort(faults)
		return "", fmt.Errorf("jsonCommands and the commands that have --json differ in %s", strings.Join(faults, ", "))
	}
	for i := 0; i < len(p.wanted); i++ { // link appends to p.wanted during the loop
		t := p.types[p.wanted[i]]
		fmt.Fprintf(&b, "\n## %s\n\n", title(p.wanted[i]))
		if !strings.Contains(t.comment, "--json") { // such a comment only names the command, as the table above does
			fmt.Fprintf(&b, "%s\n\n", t.comment)
		}
		b.WriteString("| field | type | description |\n|---|---|---|\n")
		for _, f := range p.flat(t) {
			comment := sentence(code(f.name), f.comment)
			if f.omitted {
				comment = strings.TrimSpace(comment + " *Omitted if empty.*")
			}
			fmt.Fprintf(&b, "| `%s` | %s | %s |\n", f.name, p.kind(f), cell(comment))
		}
	}
	return b.String(), nil
}

// structure describes a Go struct type that is printed as JSON.
type structure struct {
	pkg, comment string
	fields       []field
}

type field struct {
	pkg, name, comment string
	omitted            bool
	kind               ast.Expr
	// embedded is set for an embedded struct, whose fields are promoted.
	embedded bool
}

type outputs struct {
	types  map[string]*structure
	wanted []string // the types that get a section on the page, in order
}

// title returns the heading of a type's section.
func title(name string) string {
	_, short, _ := strings.Cut(name, ".")
	return strings.ToUpper(short[:1]) + short[1:]
}

// link returns the name of a type, as a link if the type has a section.
func (p *outputs) link(name string) string {
	if p.types[name] == nil {
		if strings.Contains(name, ".") {
			return "message `" + name + "`"
		}
		return name
	}
	if !slices.Contains(p.wanted, name) {
		p.wanted = append(p.wanted, name)
	}
	return fmt.Sprintf("[%s](#%s)", title(name), strings.ToLower(title(name)))
}

// flat returns the fields of a type, including the promoted ones.
func (p *outputs) flat(t *structure) []field {
	var out []field
	for _, f := range t.fields {
		if !f.embedded {
			out = append(out, f)
		} else if e := p.types[typeName(f.pkg, f.kind)]; e != nil {
			out = append(out, p.flat(e)...)
		}
	}
	return out
}

// typeName returns a type as PACKAGE.Name.
func typeName(pkg string, e ast.Expr) string {
	switch t := e.(type) {
	case *ast.StarExpr:
		return typeName(pkg, t.X)
	case *ast.SelectorExpr:
		if id, ok := t.X.(*ast.Ident); ok {
			return id.Name + "." + t.Sel.Name
		}
	case *ast.Ident:
		if !token.IsExported(t.Name) && (t.Name == strings.ToLower(t.Name)) {
			return t.Name // a predeclared type
		}
		return pkg + "." + t.Name
	}
	return ""
}

// kind names the type of a field.
func (p *outputs) kind(f field) string {
	if t, ok := f.kind.(*ast.ArrayType); ok {
		f.kind = t.Elt
		return "list of " + p.kind(f)
	}
	if _, ok := f.kind.(*ast.MapType); ok {
		return "map of string"
	}
	name := typeName(f.pkg, f.kind)
	switch name {
	case "bool":
		return "boolean"
	case "string", "registry.Kind":
		return "string"
	case "int", "int32", "int64", "uint32", "uint64":
		return "number"
	case "time.Time":
		return "RFC 3339 timestamp"
	case "any", "json.RawMessage":
		return "object"
	}
	if p.types[name] == nil && p.types[f.pkg+"."+name] != nil { // an unexported type
		name = f.pkg + "." + name
	}
	return p.link(name)
}

// read collects the struct types declared in a directory.
func (p *outputs) read(folder string) error {
	return parseFolder(folder, func(set *token.FileSet, file *ast.File) {
		for _, d := range file.Decls {
			g, ok := d.(*ast.GenDecl)
			if !ok {
				continue
			}
			for _, s := range g.Specs {
				spec, ok := s.(*ast.TypeSpec)
				if !ok {
					continue
				}
				if fields, ok := spec.Type.(*ast.StructType); ok {
					t := structOf(set, file.Name.Name, fields)
					t.comment = sentence(spec.Name.Name, g.Doc.Text())
					p.types[file.Name.Name+"."+spec.Name.Name] = t
				}
			}
		}
	})
}

// sentence removes the name of a type or a field from the start of its doc comment, and capitalizes the rest.
func sentence(name, comment string) string {
	text := strings.TrimPrefix(strings.Join(strings.Fields(comment), " "), name+" ")
	text = strings.TrimPrefix(strings.TrimPrefix(text, "is "), "are ")
	return strings.ToUpper(text[:min(1, len(text))]) + text[min(1, len(text)):]
}

func structOf(set *token.FileSet, pkg string, s *ast.StructType) *structure {
	t := &structure{pkg: pkg}
	renamed := map[string]string{}
	last, line := "", 0
	for _, f := range s.Fields.List {
		if f.Doc != nil || set.Position(f.Pos()).Line != line+1 { // a comment also covers the fields on the following lines
			last = strings.Join(strings.Fields(f.Doc.Text()), " ")
		}
		line = set.Position(f.End()).Line
		if len(f.Names) == 0 {
			t.fields = append(t.fields, field{pkg: pkg, kind: f.Type, embedded: true})
			continue
		}
		if f.Tag == nil {
			continue
		}
		tag, err := strconv.Unquote(f.Tag.Value)
		if err != nil {
			continue
		}
		name, options, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ",")
		if name == "" || name == "-" {
			continue
		}
		renamed[f.Names[0].Name] = name
		t.fields = append(t.fields, field{pkg: pkg, name: name, comment: last, omitted: options == "omitempty", kind: f.Type})
	}
	for i := range t.fields {
		words := strings.Split(strings.ReplaceAll(t.fields[i].comment, "; nil ", "; null "), " ")
		for k, w := range words {
			plain := strings.TrimRight(w, ",.;:)")
			if name := renamed[plain]; name != "" {
				words[k] = "`" + name + "`" + strings.TrimPrefix(w, plain)
			}
		}
		t.fields[i].comment = strings.Join(words, " ")
	}
	for i := len(t.fields) - 1; i > 0; i-- { // drop a comment shared with the previous field unless it names this one
		if f := &t.fields[i]; f.comment == t.fields[i-1].comment && !strings.Contains(f.comment, "`"+f.name+"`") {
			f.comment = ""
		}
	}
	return t
}

// parseFolder calls fn with each non-test Go file in a directory.
func parseFolder(folder string, fn func(*token.FileSet, *ast.File)) error {
	names, err := filepath.Glob(filepath.Join(folder, "*.go"))
	if err != nil || len(names) == 0 {
		return fmt.Errorf("no Go files in %s: %w", folder, err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, name, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		fn(set, file)
	}
	return nil
}

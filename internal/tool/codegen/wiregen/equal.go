package wiregen

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
)

// equal prints the function that compares m with c.
func (p *printer) equal(m *protogen.Message) {
	p.declare(equalFunction, m, "c *"+p.name(m.GoIdent), "bool")
	p.line("if m == nil || c == nil {\nreturn m == c\n}")
	fields, oneofs := inOrder(m)
	for _, oneof := range oneofs {
		p.line("switch x := m.%s.(type) {", oneof.GoName)
		p.line("case nil:\nif c.%s != nil {\nreturn false\n}", oneof.GoName)
		for _, f := range oneof.Fields {
			p.line("case *%s:", p.name(f.GoIdent))
			p.line("if y, _ := c.%s.(*%s); x == nil || y == nil || !(%s) {\nreturn false\n}",
				oneof.GoName, p.name(f.GoIdent), p.sameValue(f, "x."+f.GoName, "y."+f.GoName))
		}
		p.line("}")
	}
	var conditions []string
	for _, f := range fields {
		conditions = append(conditions, p.sameField(f))
	}
	switch {
	case !p.known:
		conditions = append(conditions, "string(m.unknownFields) == string(c.unknownFields)")
	case len(conditions) == 0:
		conditions = []string{"true"}
	}
	p.line("return %s\n}\n", strings.Join(conditions, " &&\n"))
}

// sameField returns the condition under which m and c agree in a field that is in no oneof.
func (p *printer) sameField(f *protogen.Field) string {
	a, b := "m."+f.GoName, "c."+f.GoName
	switch {
	case f.Desc.IsMap():
		_, value := keyAndValue(f)
		return p.sameElements("maps", value, a, b)
	case f.Desc.IsList():
		return p.sameElements("slices", f, a, b)
	case isPointer(f):
		return fmt.Sprintf("%s(%s, %s)", p.qualified("SameOptional"), a, b)
	case isBytes(f) && f.Desc.HasPresence():
		return fmt.Sprintf("(%s == nil) == (%s == nil) && %s", a, b, p.sameValue(f, a, b))
	}
	return p.sameValue(f, a, b)
}

// sameElements returns a call of a library's function that compares two lists or maps with values of f.
func (p *printer) sameElements(library protogen.GoImportPath, f *protogen.Field, a, b string) string {
	if f.Message == nil && !isBytes(f) {
		return fmt.Sprintf("%s.Equal(%s, %s)", p.use(library), a, b)
	}
	return fmt.Sprintf("%s.EqualFunc(%s, %s, func(x, y %s) bool { return %s })",
		p.use(library), a, b, p.goType(f), p.sameValue(f, "x", "y"))
}

func (p *printer) sameValue(f *protogen.Field, a, b string) string {
	switch {
	case f.Message != nil:
		return p.call(equalFunction, f.Message, a, b)
	case isBytes(f):
		return fmt.Sprintf("string(%s) == string(%s)", a, b)
	}
	return a + " == " + b
}

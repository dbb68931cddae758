package wiregen

import (
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
)

// copy prints the function that copies m to c.
func (p *printer) copy(m *protogen.Message) {
	name := p.name(m.GoIdent)
	p.declare(copyFunction, m, "h *wire.Heap, o wire.Mode", "*"+name)
	p.refuseUnusual(m, "")
	p.line("var c *%s", name)
	p.allocate("c", m)

	// Most fields need only an assignment. Their checks come after all of those, and are skipped together.
	fields, oneofs := inOrder(m)
	var assigned, others []*protogen.Field
	for _, f := range fields {
		if f.Desc.IsList() || f.Desc.IsMap() || f.Desc.HasPresence() || isBytes(f) {
			others = append(others, f)
		} else {
			assigned = append(assigned, f)
			p.line("c.%[1]s = m.%[1]s", f.GoName)
		}
	}
	p.line("if o.Examines() {\nh.Count(%s)", sizeBound(m))
	for _, f := range assigned {
		p.examineAssigned(f)
	}
	p.line("}")

	for _, f := range others {
		p.copyField(f)
	}
	for _, oneof := range oneofs {
		p.line("switch x := m.%s.(type) {", oneof.GoName)
		for _, f := range oneof.Fields {
			p.line("case *%s:", p.name(f.GoIdent))
			p.giveUpIf("x == nil")
			p.line("y := new(%s)\nc.%s = y", p.name(f.GoIdent), oneof.GoName)
			p.copyValue(f, "y."+f.GoName, "x."+f.GoName)
		}
		p.line("}")
	}
	p.line("return c\n}\n")
}

// sizeBound returns the expression for an upper bound of the encoded size of m. It leaves out the contents of strings,
// bytes and nested messages, which are counted as they are copied.
func sizeBound(m *protogen.Message) string {
	var terms []string
	fixed := 0
	for _, f := range m.Fields {
		each := len(tagOf(f)) + maxBytes(f)
		switch {
		case f.Desc.IsMap():
			key, value := keyAndValue(f)
			each += 1 + maxBytes(key) + 1 + maxBytes(value)
		case f.Desc.IsPacked():
			fixed += len(tagOf(f)) + maxLengthBytes
			each = maxBytes(f)
		case !f.Desc.IsList():
			fixed += each
			continue
		}
		terms = append(terms, fmt.Sprintf("%d*len(m.%s)", each, f.GoName))
	}
	return strings.Join(append(terms, strconv.Itoa(fixed)), " + ")
}

func (p *printer) examineAssigned(f *protogen.Field) {
	x := "c." + f.GoName
	switch {
	case isText(f):
		p.giveUpIf(fmt.Sprintf(`%[1]s != "" && !h.Examine(&%[1]s, o)`, x))
	case isFloat(f):
		p.giveUpIf("o.IsPlain() && " + p.isNegativeZero(f, x))
	default:
		p.giveUpIf(p.wouldBeRounded(f, x))
	}
}

func (p *printer) copyField(f *protogen.Field) {
	from, to := "m."+f.GoName, "c."+f.GoName
	switch {
	case f.Desc.IsMap():
		key, value := keyAndValue(f)
		p.line("if len(%s) > 0 {", from)
		p.line("%s = make(map[%s]%s, len(%s))", to, p.goType(key), p.goType(value), from)
		p.line("for k, e := range %s {", from)
		p.copyValue(key, "k", "k")
		p.copyValue(value, "e", "e")
		p.line("%s[k] = e\n}", to)
	case f.Desc.IsList():
		p.line("if len(%s) > 0 {", from)
		if f.Message != nil {
			p.line("list := wire.NewList[%s](h, %s, len(%s))", p.name(f.Message.GoIdent), p.heapType(f.Message), from)
		} else {
			p.line("list := make([]%s, len(%s))", p.goType(f), from)
		}
		p.line("for i, e := range %s {", from)
		p.copyValue(f, "e", "e")
		p.line("list[i] = e\n}\n%s = list", to)
	case isPointer(f):
		p.line("if %[1]s != nil {\ne := *%[1]s", from)
		p.copyValue(f, "e", "e")
		p.line("%s = %s", to, p.newPointer(f, "e"))
	default:
		condition, _ := p.presence(f)
		p.line("if %s {", condition)
		p.copyValue(f, to, from)
	}
	p.line("}")
}

// copyValue prints statements that copy one value of f between two variables, which may be the same.
func (p *printer) copyValue(f *protogen.Field, to, from string) {
	switch {
	case f.Message != nil:
		p.line("if %[1]s = %[2]s; %[1]s == nil {\nreturn nil\n}", to, p.call(copyFunction, f.Message, from, "h, o"))
		return
	case isBytes(f):
		p.line("%s = h.CopyBytes(%s, o)", to, from)
		return
	case to != from:
		p.line("%s = %s", to, from)
	}
	if isText(f) {
		p.giveUpIf(fmt.Sprintf("o.Examines() && !h.Examine(&%s, o)", to))
	}
	p.giveUpIf(p.wouldBeRounded(f, to))
}

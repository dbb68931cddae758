package wiregen

import (
	"fmt"
	"strconv"

	"google.golang.org/protobuf/compiler/protogen"
)

// size prints the function that adds up the length of the encoding of m in n.
func (p *printer) size(m *protogen.Message) {
	p.declare(sizeFunction, m, "o wire.Mode", "(n int)")
	p.line("if m == nil {\nreturn 0\n}")
	if isRecursive(m) {
		p.line("if o = o.Deeper(); o.TooDeep() {\nreturn wire.Unsized\n}")
	}
	fields, oneofs := inOrder(m)
	for _, f := range fields {
		p.sizeField(f)
	}
	for _, oneof := range oneofs {
		p.line("switch x := m.%s.(type) {", oneof.GoName)
		for _, f := range oneof.Fields {
			p.line("case *%s:\nif x != nil {", p.name(f.GoIdent))
			p.addSize(f, p.valueSize(f, "x."+f.GoName))
			p.line("}")
		}
		p.line("}")
	}
	if p.known {
		p.line("return n\n}\n")
	} else {
		p.line("return n + len(m.unknownFields)\n}\n")
	}
}

func (p *printer) sizeField(f *protogen.Field) {
	x := "m." + f.GoName
	switch {
	case f.Desc.IsMap():
		key, value := keyAndValue(f)
		p.line("if len(%s) > 0 {", x) // starting a loop over a map is not free
		p.line("for k, e := range %s {", x)
		if fixedBytes(key) > 0 || fixedBytes(value) > 0 {
			p.line("_, _ = k, e")
		}
		p.addSize(f, p.withLength(fmt.Sprintf("2 + %s + %s", p.valueSize(key, "k"), p.valueSize(value, "e"))))
		p.line("}")
	case f.Desc.IsList() && fixedBytes(f) > 0:
		p.line("if len(%s) > 0 {", x)
		if f.Desc.IsPacked() {
			p.addSize(f, p.withLength(fmt.Sprintf("%d * len(%s)", fixedBytes(f), x)))
		} else {
			p.line("n += %d * len(%s)", len(tagOf(f))+fixedBytes(f), x)
		}
	case f.Desc.IsPacked():
		p.line("if len(%s) > 0 {\nlist := 0", x)
		p.line("for _, e := range %s {\nlist += %s\n}", x, p.valueSize(f, "e"))
		p.addSize(f, p.withLength("list"))
	case f.Desc.IsList():
		p.line("for _, e := range %s {", x)
		p.addSize(f, p.valueSize(f, "e"))
	default:
		condition, value := p.presence(f)
		p.line("if %s {", condition)
		p.addSize(f, p.valueSize(f, value))
	}
	p.line("}")
}

// addSize prints statements that add the tag of f, and the size of a value.
func (p *printer) addSize(f *protogen.Field, size string) {
	p.line("n += %d + %s", len(tagOf(f)), size)
	// Without this, a cyclic message with two links would take 2^100 steps.
	if f.Message != nil && reaches(f.Message, func(inner *protogen.Field) bool { return inner == f }) {
		p.line("if n >= wire.Unsized {\nreturn n\n}")
	}
}

// valueSize returns the expression for the size of the value x of f, without its tag.
func (p *printer) valueSize(f *protogen.Field, x string) string {
	switch {
	case f.Message != nil:
		return p.withLength(p.call(sizeFunction, f.Message, x, "o"))
	case isText(f), isBytes(f):
		return p.withLength("len(" + x + ")")
	case fixedBytes(f) > 0:
		return strconv.Itoa(fixedBytes(f))
	}
	return fmt.Sprintf("%s.SizeVarint(%s)", p.use(protowirePackage), p.toBits(f, x))
}

func (p *printer) withLength(size string) string {
	return fmt.Sprintf("%s.SizeBytes(%s)", p.use(protowirePackage), size)
}

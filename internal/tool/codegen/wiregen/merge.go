package wiregen

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
)

// cursor names the variables of a decoder's position.
type cursor struct {
	// input is a string, and index is the position in it.
	input, index string
	// peeked holds the result of wire.Peek for that position.
	peeked string
	// nested is the mode of the messages there.
	nested string
}

var (
	inMessage = cursor{"s", "i", "t", "o.Deeper()"}
	inEntry   = cursor{"entry", "j", "u", "o.Deeper().Deeper()"} // the runtime counts the entry of a map as a level
)

// atTag returns the condition under which the next field is f.
func (c cursor) atTag(f *protogen.Field) string {
	switch tag := tagOf(f); len(tag) {
	case 1:
		return fmt.Sprintf("byte(%s) == %#02x", c.peeked, tag[0])
	case 2:
		return fmt.Sprintf("%s == %#04x", c.peeked, binary.LittleEndian.Uint16(tag))
	default:
		return fmt.Sprintf("wire.HasTag(%s, %s, %+q)", c.input, c.index, tag)
	}
}

// afterTag returns the arguments of a function that reads the value of f.
func (c cursor) afterTag(f *protogen.Field) string {
	return fmt.Sprintf("%s, %s+%d", c.input, c.index, len(tagOf(f)))
}

// atShort returns the arguments of wire.IsShort and wire.ReadShort.
func (c cursor) atShort() string { return c.input + ", " + c.index + ", " + c.peeked }

// merge prints the decoder of m. It tests for each field in turn, so a field that is absent costs one comparison.
func (p *printer) merge(m *protogen.Message) {
	p.declare(mergeFunction, m, "h *wire.Heap, s string, o wire.Mode", "*"+p.name(m.GoIdent))
	p.line("if m == nil {")
	p.allocate("m", m)
	p.line("}")
	stop := "pass == " + p.qualified("MaxPasses")
	if isRecursive(m) {
		stop += " || o.TooDeep()"
	}
	p.line("for i, pass := 0, 0; i != len(s); pass++ {")
	p.line("if %s {\nreturn wire.MergeRest(m, s, i, o)\n}", stop)
	fields, oneofs := inOrder(m)
	for _, oneof := range oneofs {
		fields = append(fields, oneof.Fields...)
	}
	if len(fields) > 0 {
		p.line("t := wire.Peek(s, i)\n_ = t") // long tags do not use it
	}
	for _, f := range fields {
		p.mergeField(f)
	}
	p.line("}\nreturn m\n}\n")
}

func (p *printer) mergeField(f *protogen.Field) {
	c, x := inMessage, "m."+f.GoName
	switch {
	case f.Desc.IsMap():
		p.line("for %s {", c.atTag(f))
		p.mergeEntry(f)
	case f.Desc.IsPacked():
		p.line("if %s {", c.atTag(f))
		p.mergePacked(f)
	case f.Desc.IsList():
		p.growList(f)
		p.line("for %s {\nvar e %s", c.atTag(f), p.goType(f))
		p.readValue(c, f, "e")
		p.line("%[1]s = append(%[1]s, e)", x)
	case inOneof(f):
		p.line("if %s {", c.atTag(f))
		p.line("x, _ := m.%s.(*%s)", f.Oneof.GoName, p.name(f.GoIdent))
		p.line("if x == nil {\nx = new(%s)\nm.%s = x\n}", p.name(f.GoIdent), f.Oneof.GoName)
		p.readValue(c, f, "x."+f.GoName)
	case isPointer(f) && isText(f):
		p.line("if %s {", c.atTag(f))
		p.readOptionalText(f)
	case isPointer(f):
		p.line("if %s {\nvar e %s", c.atTag(f), p.goType(f))
		p.readValue(c, f, "e")
		p.line("%s = %s", x, p.newPointer(f, "e"))
	default:
		p.line("if %s {", c.atTag(f))
		p.readValue(c, f, x)
	}
	p.line("t = wire.Peek(s, i)\n}")
}

// newPointer returns the expression for a pointer to a copy of the value x of an optional field.
func (p *printer) newPointer(f *protogen.Field, x string) string {
	if isText(f) {
		return "wire.NewString(h, " + x + ")"
	}
	return "wire.NewNumber(h, " + x + ")"
}

// growList prints statements that allocate a list at once, if its elements have a length and are thus quick to count.
func (p *printer) growList(f *protogen.Field) {
	if wireType(f) != protowire.BytesType {
		return
	}
	count := fmt.Sprintf("%s(s, i, %d)", p.qualified("CountParts"), len(tagOf(f)))
	p.line("if %s {", inMessage.atTag(f))
	if f.Message != nil {
		p.line("m.%[1]s = wire.GrowList(h, %[2]s, m.%[1]s, %[3]s)\n}", f.GoName, p.heapType(f.Message), count)
	} else {
		p.line("m.%[1]s = %[2]s.Grow(m.%[1]s, %[3]s)\n}", f.GoName, p.use("slices"), count)
	}
}

func (p *printer) mergePacked(f *protogen.Field) {
	count := "wire.CountNumbers(part)"
	if wireType(f) != protowire.VarintType {
		count = fmt.Sprintf("len(part)/%d", fixedBytes(f))
	}
	p.readPart(inMessage, f)
	p.line("m.%[1]s = %[2]s.Grow(m.%[1]s, %[3]s)", f.GoName, p.use("slices"), count)
	p.line("for j := 0; j != len(part); {\nvar v uint64")
	p.line("if v, j = wire.%s(part, j); j > len(part) {\nreturn nil\n}", numberReader(f))
	p.line("m.%[1]s = append(m.%[1]s, %[2]s)\n}", f.GoName, p.fromBits(f))
}

// mergeEntry prints statements that read one entry of a map. It is unusual if its value precedes its key, if it has
// anything else, or if it lacks a message.
func (p *printer) mergeEntry(f *protogen.Field) {
	key, value := keyAndValue(f)
	p.line("entry, next := wire.ReadPart(%s)", inMessage.afterTag(f))
	p.line("var k %s\nvar e %s", p.goType(key), p.goType(value))
	p.line("j, u := 0, wire.Peek(entry, 0)")
	p.line("if %s {", inEntry.atTag(key))
	p.readValue(inEntry, key, "k")
	p.line("u = wire.Peek(entry, j)\n}")
	p.line("if %s {", inEntry.atTag(value))
	p.readValue(inEntry, value, "e")
	p.line("}")
	unusual := "j != len(entry)"
	if value.Message != nil {
		unusual += " || e == nil"
	}
	p.line("if %s {\nreturn wire.MergeRest(m, s, i, o)\n}", unusual)
	p.line("if m.%[1]s == nil {\nm.%[1]s = map[%[2]s]%[3]s{}\n}", f.GoName, p.goType(key), p.goType(value))
	p.line("m.%s[k], i = e, next", f.GoName)
}

// readValue prints statements that read one value of f into the variable x. The cursor is at its tag, and moves past the
// value. If the tag has one byte, the value's first has been peeked at, and is usually all of a number or a length.
func (p *printer) readValue(c cursor, f *protogen.Field, x string) {
	isPeeked := len(tagOf(f)) == 1
	switch {
	case f.Message != nil:
		p.readPart(c, f)
		merged := p.call(mergeFunction, f.Message, x, "h, part, "+c.nested)
		p.line("if %[1]s = %[2]s; %[1]s == nil {\nreturn nil\n}", x, merged)
	case isBytes(f):
		p.line("%[1]s, %[2]s = h.ReadBytes(%[1]s, %[3]s, o)", x, c.index, c.afterTag(f))
	case isText(f) && isPeeked:
		p.line("if o.Aliases() && wire.IsShort(%s) {", c.atShort())
		p.line("%s, %s = wire.ReadShort(%s)\n} else {", x, c.index, c.atShort())
		p.line("%s, %s = h.ReadText(%s, o)\n}", x, c.index, c.afterTag(f))
	case isText(f):
		p.line("%s, %s = h.ReadText(%s, o)", x, c.index, c.afterTag(f))
	case wireType(f) == protowire.VarintType && isPeeked:
		p.line("v := uint64(%s >> 8)", c.peeked)
		p.line("if %[2]s += 2; v >= 0x80 {\nv, %[2]s = wire.ReadNumber(%[1]s, %[2]s-1)\n}", c.input, c.index)
		p.line("%s = %s", x, p.fromBits(f))
	default:
		p.line("v, after := wire.%s(%s)", numberReader(f), c.afterTag(f))
		p.line("%s, %s = %s, after", x, c.index, p.fromBits(f))
	}
}

// readOptionalText is readValue for an optional string.
func (p *printer) readOptionalText(f *protogen.Field) {
	slowly := fmt.Sprintf("m.%s, i = h.ReadOptionalText(%s, o)", f.GoName, inMessage.afterTag(f))
	if len(tagOf(f)) > 1 {
		p.line("%s", slowly)
		return
	}
	p.line("if o.Aliases() && wire.IsShort(s, i, t) {")
	p.line("e, after := wire.ReadShort(s, i, t)")
	p.line("m.%s, i = %s, after\n} else {\n%s\n}", f.GoName, p.newPointer(f, "e"), slowly)
}

// readPart prints statements that declare the variable part, and read the bytes after the length of f into it.
func (p *printer) readPart(c cursor, f *protogen.Field) {
	p.line("var part string")
	if len(tagOf(f)) > 1 {
		p.line("part, %s = wire.ReadPart(%s)", c.index, c.afterTag(f))
		return
	}
	p.line("if wire.IsShort(%[1]s) {\npart, %[2]s = wire.ReadShort(%[1]s)\n} else {", c.atShort(), c.index)
	p.line("part, %s = wire.ReadPart(%s)\n}", c.index, c.afterTag(f))
}

// numberReader returns the name of the function of package wire that reads a number of f.
func numberReader(f *protogen.Field) string {
	if wireType(f) == protowire.VarintType {
		return "ReadNumber"
	}
	return fmt.Sprint("ReadFixed", 8*fixedBytes(f))
}

package wiregen

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// An encoder writes through the pointer p without bounds checks. It is safe because p never gets further than wire.Slack
// past the address end. The generator tracks how far that can be at each field, and calls it the overhang:
//
//   - A comparison of p with end makes it 0. Each message, each entry of a map and each number of a list starts with one.
//   - A number adds its size.
//   - A string is compared with end before its length is written, so only that can hang over.
//   - After a nested message, a packed list or a map's entry, it is at most maxShortBytes. If that is longer,
//     wire.CloseLong compares again.
const (
	maxShortBytes = 127
	// maxStepBytes is more than any field writes before its first comparison, or between two. A map's entry has the most:
	// the tags and values of two numbers, and the tag and length of the next entry.
	maxStepBytes = 32
)

const pastEnd = "uintptr(p) > end"

// put prints the encoder of m.
func (p *printer) put(m *protogen.Message) {
	p.declare(putFunction, m, "p unsafe.Pointer, end uintptr, o wire.Mode", "unsafe.Pointer")
	p.refuseUnusual(m, pastEnd)
	overhang := 0
	// makeRoom precedes a field or a oneof.
	makeRoom := func(alternatives ...*protogen.Field) {
		if overhang+maxStepBytes > wire.Slack {
			p.giveUpIf(pastEnd)
			overhang = 0
		}
		before := overhang
		for _, f := range alternatives {
			overhang = max(overhang, overhangAfter(f, before))
		}
	}
	fields, oneofs := inOrder(m)
	for _, f := range fields {
		makeRoom(f)
		p.putField(f)
	}
	for _, oneof := range oneofs {
		makeRoom(oneof.Fields...)
		p.line("switch x := m.%s.(type) {", oneof.GoName)
		for _, f := range oneof.Fields {
			p.line("case *%s:", p.name(f.GoIdent))
			p.giveUpIf("x == nil")
			p.putValue(f, "x."+f.GoName)
		}
		p.line("}")
	}
	p.line("return p\n}\n")
}

// overhangAfter returns the largest overhang after a field that is present.
func overhangAfter(f *protogen.Field, before int) int {
	switch {
	case f.Message != nil, f.Desc.IsPacked():
		return maxShortBytes
	case isText(f), isBytes(f):
		return binary.MaxVarintLen64
	case f.Desc.IsList():
		return len(tagOf(f)) + maxBytes(f)
	}
	return before + len(tagOf(f)) + maxBytes(f)
}

func (p *printer) putField(f *protogen.Field) {
	switch {
	case f.Desc.IsMap():
		p.putMap(f)
	case f.Desc.IsPacked():
		p.line("if len(m.%s) > 0 {", f.GoName)
		p.line("list := wire.Open(%s)\np = list", p.afterTag(f))
		p.line("for _, e := range m.%s {", f.GoName)
		p.giveUpIf(pastEnd, p.wouldBeRounded(f, "e"))
		p.putNumber(f, "p", "e")
		p.line("}")
		p.closeNested("list")
	case f.Desc.IsList():
		p.line("for _, e := range m.%s {", f.GoName)
		if wireType(f) != protowire.BytesType {
			p.giveUpIf(pastEnd)
		}
		p.putValue(f, "e")
	default:
		condition, value := p.presence(f)
		p.line("if %s {", condition)
		p.putValue(f, value)
	}
	p.line("}")
}

// putMap prints all but the last brace.
func (p *printer) putMap(f *protogen.Field) {
	key, value := keyAndValue(f)
	sorted := "SortedKeys"
	if key.Desc.Kind() == protoreflect.BoolKind {
		sorted = "SortedBools"
	}
	p.line("if len(m.%s) > 0 {", f.GoName)
	p.line("for _, k := range wire.%s(make([]%s, 0, 8), m.%s) {", sorted, p.goType(key), f.GoName)
	p.line("e, entry := m.%s[k], wire.Open(%s)\np = entry", f.GoName, p.afterTag(f))
	p.giveUpIf(pastEnd)
	p.putValue(key, "k")
	p.putValue(value, "e")
	p.closeNested("entry")
	p.line("}")
}

// putValue prints statements that write the tag of f, and its value x.
func (p *printer) putValue(f *protogen.Field, x string) {
	switch {
	case f.Message != nil:
		p.line("start := wire.Open(%s)", p.afterTag(f))
		p.line("p = %s", p.call(putFunction, f.Message, x, "start, end, o"))
		p.closeNested("start")
	case isText(f):
		p.line("if p = wire.Text(%s, end, %s, o); p == nil {\nreturn nil\n}", p.afterTag(f), x)
	case isBytes(f):
		p.line("if p = wire.Bytes(%s, end, %s); p == nil {\nreturn nil\n}", p.afterTag(f), x)
	default:
		p.giveUpIf(p.isNegativeZero(f, x), p.wouldBeRounded(f, x))
		p.putNumber(f, p.afterTag(f), x)
	}
}

func (p *printer) putNumber(f *protogen.Field, at, x string) {
	switch size := fixedBytes(f); size {
	case 0:
		p.line("p = wire.Number(%s, %s)", at, p.toBits(f, x))
	case 1:
		p.line("p = wire.Byte(%s, byte(%s))", at, p.toBits(f, x))
	default:
		p.line("p = wire.Fixed%d(%s, %s)", 8*size, at, p.toBits(f, x))
	}
}

// closeNested prints statements that fill in the length of what spans from start to p, or give up if p is nil.
func (p *printer) closeNested(start string) {
	p.line("if !wire.CloseShort(%s, p) {", start)
	p.line("if p = wire.CloseLong(%s, p, end); p == nil {\nreturn nil\n}\n}", start)
}

// afterTag returns an expression that writes the tag of f at p.
func (p *printer) afterTag(f *protogen.Field) string {
	switch tag := tagOf(f); len(tag) {
	case 1:
		return fmt.Sprintf("%s(p, %#02x)", p.qualified("Byte"), tag[0])
	case 2:
		return fmt.Sprintf("%s(p, %#04x)", p.qualified("Fixed16"), binary.LittleEndian.Uint16(tag))
	default:
		number, _ := protowire.ConsumeVarint(tag)
		return fmt.Sprintf("%s(p, %d)", p.qualified("Number"), number)
	}
}

package apijson

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/go-json-experiment/json/jsontext"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

const (
	// wellKnown is the package of the types that can have a special JSON form.
	wellKnown = "google.protobuf"
	anyName   = wellKnown + ".Any"
	valueName = wellKnown + ".Value"
	nullName  = wellKnown + ".NullValue"
)

// encoder writes the messages of an application, and leaves protobuf's own types to protojson. That package has no hooks
// for names or numbers, and is several times slower, because it sorts the fields of every message.
//
// Each value ends with a comma, which the end of its object or array replaces.
type encoder struct {
	out []byte
	// err is the first error. The output is useless once it is set.
	err error
}

func (e *encoder) fail(err error) { e.err = cmp.Or(e.err, err) }

func (e *encoder) write(text string) { e.out = append(e.out, text...) }

// end writes the closing bracket of an object or an array.
func (e *encoder) end(bracket byte) {
	e.out = append(bytes.TrimSuffix(e.out, []byte{','}), bracket, ',')
}

// message writes m. likely is nil, or the layout that m probably has, which saves a lookup.
func (e *encoder) message(m protoreflect.Message, likely *layout) {
	l := likely
	if md := m.Descriptor(); l == nil || l.descriptor != md {
		l = layoutOf(md)
	}
	switch {
	case l.name == anyName:
		e.packed(m)
	case l.isWellKnown:
		e.standard(m)
	default:
		e.write("{")
		e.members(m, l)
		e.end('}')
	}
}

// standard writes m as protojson does.
func (e *encoder) standard(m protoreflect.Message) {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true, AllowPartial: true}.Marshal(m.Interface())
	if err != nil {
		e.fail(err)
		return
	}
	out := bytes.NewBuffer(e.out)
	e.fail(json.Compact(out, raw)) // the whitespace in protojson's output varies between builds
	e.out = append(out.Bytes(), ',')
}

// packed writes an Any. Its first member is "@type", and the others are the fields of its content.
func (e *encoder) packed(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	url, value := m.Get(fields.ByName("type_url")).String(), m.Get(fields.ByName("value")).Bytes()
	kind, err := protoregistry.GlobalTypes.FindMessageByURL(url)
	if err != nil { // protojson accepts an empty Any, and explains the other cases
		e.standard(m)
		return
	}
	l := layoutOf(kind.Descriptor())
	if l.isWellKnown && l.name != anyName { // it contains no message of the application
		e.standard(m)
		return
	}
	content := kind.New()
	if err := (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(value, content.Interface()); err != nil {
		e.fail(fmt.Errorf("an Any does not hold a valid %s: %w", l.name, err))
		return
	}
	e.write(`{"@type":`)
	e.text(url, m.Descriptor().FullName())
	if l.name == anyName {
		e.write(`"value":`)
		e.packed(content)
	} else {
		e.members(content, l)
	}
	e.end('}')
}

func (e *encoder) members(m protoreflect.Message, l *layout) {
	for i := range l.members {
		switch f := &l.members[i]; {
		case !f.hasPresence || m.Has(f.field):
			e.member(f, m.Get(f.field))
		case f.field.ContainingOneof() == nil: // a field that proto3 declares as optional has a oneof too
			e.write(f.key)
			e.write("null,")
		}
	}
	if !l.isExtendable {
		return
	}
	var extensions []member
	for fd := range m.Range {
		if fd.IsExtension() {
			extensions = append(extensions, newMember(fd, fd.TextName()))
		}
	}
	slices.SortFunc(extensions, func(a, b member) int { return cmp.Compare(a.field.FullName(), b.field.FullName()) })
	for i := range extensions {
		e.member(&extensions[i], m.Get(extensions[i].field))
	}
}

func (e *encoder) member(f *member, v protoreflect.Value) {
	e.write(f.key)
	switch {
	case f.isList:
		list := v.List()
		e.write("[")
		for i := range list.Len() {
			e.value(f, list.Get(i))
		}
		e.end(']')
	case f.isMap:
		e.entries(f, v.Map())
	default:
		e.value(f, v)
	}
}

// entries writes a map in the order of its keys.
func (e *encoder) entries(f *member, entries protoreflect.Map) {
	keys := make([]protoreflect.MapKey, 0, entries.Len())
	for key := range entries.Range {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, compareKeys)
	e.write("{")
	for _, key := range keys {
		e.text(key.String(), f.name)
		e.out[len(e.out)-1] = ':'
		e.value(f, entries.Get(key))
	}
	e.end('}')
}

func compareKeys(a, b protoreflect.MapKey) int {
	switch a.Interface().(type) {
	case int32, int64:
		return cmp.Compare(a.Int(), b.Int())
	case uint32, uint64:
		return cmp.Compare(a.Uint(), b.Uint())
	default: // "false" precedes "true"
		return cmp.Compare(a.String(), b.String())
	}
}

// value writes a field that is not repeated, an element of a list, or a value of a map.
func (e *encoder) value(f *member, v protoreflect.Value) {
	switch f.kind {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		e.message(v.Message(), f.inner())
		return
	case protoreflect.StringKind:
		e.text(v.String(), f.name)
		return
	case protoreflect.BytesKind:
		e.write(`"`)
		e.out = base64.StdEncoding.AppendEncode(e.out, v.Bytes())
		e.write(`"`)
	case protoreflect.BoolKind:
		e.out = strconv.AppendBool(e.out, v.Bool())
	case protoreflect.EnumKind:
		e.enum(f.enum, v.Enum())
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		e.float(v)
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		e.out = strconv.AppendInt(e.out, v.Int(), 10)
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		e.out = strconv.AppendUint(e.out, v.Uint(), 10)
	case protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		e.long(f, strconv.AppendInt(make([]byte, 0, maxDigits), v.Int(), 10))
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		e.long(f, strconv.AppendUint(make([]byte, 0, maxDigits), v.Uint(), 10))
	}
	e.write(",")
}

// maxDigits is the length of the longest 64-bit integer.
const maxDigits = 20

// long writes a 64-bit integer.
func (e *encoder) long(f *member, digits []byte) {
	if f.isNumber {
		e.fail(checkNumber(f.field, string(digits)))
		e.out = append(e.out, digits...)
		return
	}
	e.write(`"`)
	e.out = append(e.out, digits...)
	e.write(`"`)
}

func (e *encoder) enum(enum protoreflect.EnumDescriptor, n protoreflect.EnumNumber) {
	switch known := enum.Values().ByNumber(n); {
	case enum.FullName() == nullName:
		e.write("null")
	case known == nil:
		e.out = strconv.AppendInt(e.out, int64(n), 10)
	default:
		e.write(`"`)
		e.write(string(known.Name()))
		e.write(`"`)
	}
}

func (e *encoder) float(v protoreflect.Value) {
	switch x := v.Float(); {
	case math.IsNaN(x):
		e.write(`"NaN"`)
	case math.IsInf(x, 1):
		e.write(`"Infinity"`)
	case math.IsInf(x, -1):
		e.write(`"-Infinity"`)
	default:
		raw, _ := json.Marshal(v.Interface()) // cannot fail: it is a finite float32 or float64
		e.out = append(e.out, raw...)
	}
}

// text writes a string of the named field or message.
func (e *encoder) text(s string, of protoreflect.FullName) {
	out, err := jsontext.AppendQuote(e.out, s)
	if err != nil {
		e.fail(fmt.Errorf("%s contains invalid UTF-8", of))
	}
	e.out = append(out, ',')
}

package pgtype

import (
	"encoding/base64"
	"math"
	"strconv"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

// jsonField turns the encoding of a field into the JSON that protojson would write, except that the keys of an object
// stay in the order of the encoding. jsonb has an order of its own.
type jsonField struct {
	name          []byte // the field's key, including the quotes and the colon
	kind          protoreflect.Kind
	isList, isMap bool
	// fields describes the field's message type, which for a map is that of its entries.
	fields *byNumber[jsonField]
}

// needsProtojson reports whether a jsonField cannot describe a field, because it or a nested one has a JSON form of its
// own, or may not round-trip.
func needsProtojson(fd protoreflect.FieldDescriptor) bool {
	special := func(fd protoreflect.FieldDescriptor) bool {
		const wellKnown = "google.protobuf"
		return fd.Kind() == protoreflect.GroupKind || fd.Enum() != nil && fd.Enum().FullName().Parent() == wellKnown ||
			fd.Message() != nil && fd.Message().FullName().Parent() == wellKnown
	}
	return doubtfulField(fd) || special(fd) || protowalk.HasField(fd.Message(), special)
}

// newJSONField describes a field. known holds the types that have been begun, since they can be recursive.
func newJSONField(fd protoreflect.FieldDescriptor, known map[protoreflect.FullName]*byNumber[jsonField]) *jsonField {
	f := &jsonField{name: []byte(`"` + fd.TextName() + `":`), kind: fd.Kind(), isList: fd.IsList(), isMap: fd.IsMap()}
	md := fd.Message()
	if md == nil {
		return f
	}
	f.fields = known[md.FullName()]
	if f.fields == nil {
		f.fields = &byNumber[jsonField]{}
		known[md.FullName()] = f.fields
		for i := range md.Fields().Len() {
			f.fields.add(md.Fields().Get(i).Number(), newJSONField(md.Fields().Get(i), known))
		}
	}
	return f
}

// appendField appends the JSON of the field at c, and moves c past all its occurrences. It returns false if the value has
// no storable JSON form, and c is then undefined.
func (f *jsonField) appendField(b []byte, c *cursor, level int) (_ []byte, ok bool) {
	if level > maxDepth {
		return b, false
	}
	if !f.isList && !f.isMap {
		b, ok = f.appendValue(b, c, level)
		c.next()
		return b, ok
	}
	open, end := byte('['), byte(']')
	if f.isMap {
		open, end = '{', '}'
	}
	b = append(b, open)
	for number := c.Field; c.Field == number; c.next() {
		if f.isMap {
			b, ok = f.appendEntry(b, c.Data, level+1)
		} else {
			b, ok = f.appendValue(b, c, level+1)
		}
		if !ok {
			return b, false
		}
		b = append(b, ',')
	}
	b[len(b)-1] = end
	return b, true
}

// appendEntry appends an entry of a map. A regular one has its key and its value, even if they are zero.
func (f *jsonField) appendEntry(b, entry []byte, level int) (_ []byte, ok bool) {
	c, start := cursorAt(entry), len(b)
	if b, ok = f.fields.get(1).appendField(b, &c, level); !ok {
		return b, false
	}
	if b[start] != '"' { // a key is a string, even if its type is not written as one
		b = append(b, '"', '"')
		copy(b[start+1:], b[start:len(b)-2])
		b[start] = '"'
	}
	return f.fields.get(2).appendField(append(b, ':'), &c, level)
}

// appendValue appends the value at c. That can be several numbers of a packed list.
func (f *jsonField) appendValue(b []byte, c *cursor, level int) ([]byte, bool) {
	switch {
	case f.kind == protoreflect.StringKind:
		b, ok := appendString(b, c.Data)
		return b, ok && utf8.Valid(c.Data) // a string of proto2 need not be valid
	case f.kind == protoreflect.BytesKind:
		return append(base64.StdEncoding.AppendEncode(append(b, '"'), c.Data), '"'), true
	case f.kind == protoreflect.MessageKind:
		return f.appendMessage(b, c.Data, level)
	case c.Data == nil:
		return appendJSONNumber(b, f.kind, c.bits(f.kind)), true
	}
	for rest := c.Data; len(rest) > 0; {
		bits, n := consumeNumber(f.kind, rest)
		b, rest = append(appendJSONNumber(b, f.kind, bits), ','), rest[n:]
	}
	return b[:len(b)-1], true
}

func (f *jsonField) appendMessage(b, message []byte, level int) (_ []byte, ok bool) {
	if len(message) == 0 {
		return append(b, '{', '}'), true
	}
	b = append(b, '{')
	for c := cursorAt(message); c.Field != 0; b = append(b, ',') {
		nested := f.fields.get(c.Field)
		if b, ok = nested.appendField(append(b, nested.name...), &c, level+1); !ok {
			return b, false
		}
	}
	b[len(b)-1] = '}'
	return b, true
}

// appendJSONNumber appends the number or boolean that has the given bits on the wire.
func appendJSONNumber(b []byte, kind protoreflect.Kind, bits uint64) []byte {
	switch kind {
	case protoreflect.BoolKind:
		return strconv.AppendBool(b, bits != 0)
	case protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		return append(strconv.AppendInt(append(b, '"'), integerOf(kind, bits), 10), '"')
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return append(strconv.AppendUint(append(b, '"'), bits, 10), '"')
	case protoreflect.FloatKind:
		return appendFloat(b, float64(math.Float32frombits(uint32(bits))), 32)
	case protoreflect.DoubleKind:
		return appendFloat(b, math.Float64frombits(bits), 64)
	default: // an enum too: a number, unlike a name, stays readable after the value is renamed
		return strconv.AppendInt(b, integerOf(kind, bits), 10)
	}
}

// appendFloat appends a number, formatted as in JavaScript.
func appendFloat(b []byte, n float64, bits int) []byte {
	switch {
	case math.IsNaN(n):
		return append(b, `"NaN"`...)
	case math.IsInf(n, 1):
		return append(b, `"Infinity"`...)
	case math.IsInf(n, -1):
		return append(b, `"-Infinity"`...)
	}
	format := byte('f')
	abs := math.Abs(n)
	// These are the thresholds of protojson, which compares a float32 at its own precision.
	if abs != 0 && (bits == 64 && (abs < 1e-6 || abs >= 1e21) || bits == 32 && (float32(abs) < 1e-6 || float32(abs) >= 1e21)) {
		format = 'e'
	}
	b = strconv.AppendFloat(b, n, format, -1, bits)
	if end := len(b); format == 'e' && end >= 4 && b[end-4] == 'e' && b[end-3] == '-' && b[end-2] == '0' {
		b[end-2] = b[end-1] // shorten e-09 to e-9
		b = b[:end-1]
	}
	return b
}

const hexDigits = "0123456789abcdef"

// appendString appends valid UTF-8 as a quoted string. It returns false if s contains NUL, which jsonb cannot store.
func appendString[T string | []byte](b []byte, s T) ([]byte, bool) {
	b = append(b, '"')
	from := 0
	for i := range len(s) {
		c := s[i]
		if c >= ' ' && c != '"' && c != '\\' {
			continue
		}
		b = append(append(b, s[from:i]...), '\\')
		from = i + 1
		switch c {
		case 0:
			return b, false
		case '"', '\\':
			b = append(b, c)
		case '\b':
			b = append(b, 'b')
		case '\f':
			b = append(b, 'f')
		case '\n':
			b = append(b, 'n')
		case '\r':
			b = append(b, 'r')
		case '\t':
			b = append(b, 't')
		default:
			b = append(b, 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return append(append(b, s[from:]...), '"'), true
}

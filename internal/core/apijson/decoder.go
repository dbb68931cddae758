package apijson

import (
	"encoding/base64"
	"math"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/jsonread"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

const (
	// maxPlainDepth limits the nesting of messages in UnmarshalPlain, which may move the bytes of each.
	maxPlainDepth = 32
	// maxPlainFields is the number of a message's fields that it can tell apart in a set of bits.
	maxPlainFields = 64
)

// UnmarshalPlain is a shortcut through protojson.Unmarshal and jsonfield.CheckNumbers that needs no reflection. It
// reports whether it has decoded m. It gives up on invalid input, and on anything unusual, such as a map, one of protobuf's own
// types, or an integer with an exponent. The caller must then use those functions, which also word the error.
func UnmarshalPlain(data []byte, m proto.Message) bool {
	d := decoder{in: jsonread.Open(data), out: make([]byte, 0, len(data))}
	plain := d.message(layoutOf(m.ProtoReflect().Descriptor()), maxPlainDepth)
	valid := d.in.Close()
	return plain && valid && codec.UnmarshalUntrusted(d.out, m) == nil
}

// decoder translates JSON into protobuf, which the generated code decodes far faster than reflection could set the fields.
// Its methods return false to give up.
type decoder struct {
	in  *jsonread.Reader
	out []byte
}

// message translates the fields of a message, in which depth levels of messages may be nested.
func (d *decoder) message(l *layout, depth int) bool {
	if l.byName == nil || depth == 0 || !d.in.Enter('{') {
		return false
	}
	var given uint64
	for d.in.More() {
		f := l.byName[string(d.in.Name())]
		if f == nil || given&f.bit != 0 {
			return false
		}
		given |= f.bit
		if !d.in.Null() && !d.member(f, depth) {
			return false
		}
	}
	return true
}

func (d *decoder) member(f *member, depth int) bool {
	if !f.isList {
		return d.value(f, depth)
	}
	plain := d.in.Enter('[')
	for plain && d.in.More() {
		plain = d.value(f, depth)
	}
	return plain
}

// value translates a field that is not repeated, or an element of a list.
func (d *decoder) value(f *member, depth int) bool {
	if f.kind == protoreflect.MessageKind {
		d.out = append(protowire.AppendTag(d.out, f.number, protowire.BytesType), 0, 0)
		start := len(d.out)
		plain := d.message(f.inner(), depth-1)
		d.out = codec.EndWideField(d.out, start)
		return plain
	}
	value := d.in.Value()
	text, isString := jsonread.Text(value)
	if !isString {
		text = value
	}
	switch f.kind {
	case protoreflect.StringKind:
		d.delimited(f, text)
		return isString
	case protoreflect.BytesKind:
		data, err := base64.StdEncoding.AppendDecode(nil, text)
		d.delimited(f, data)
		return isString && err == nil && len(text)%4 == 0 // protojson takes any other length to mean that there is no padding
	case protoreflect.BoolKind:
		d.number(f, protowire.EncodeBool(string(value) == "true"))
		return string(value) == "true" || string(value) == "false"
	case protoreflect.EnumKind:
		known := f.enum.Values().ByName(protoreflect.Name(wire.View(text)))
		if known == nil || !isString {
			return false
		}
		d.number(f, uint64(known.Number()))
		return true
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		return !isString && d.float(f, wire.View(text))
	default:
		return d.integer(f, wire.View(text))
	}
}

func (d *decoder) float(f *member, text string) bool {
	x, err := strconv.ParseFloat(text, bitsOf(f.kind))
	if f.kind == protoreflect.FloatKind {
		d.number(f, uint64(math.Float32bits(float32(x))))
	} else {
		d.number(f, math.Float64bits(x))
	}
	return err == nil && jsonfield.CheckText(f.field, "", text) == nil
}

func (d *decoder) integer(f *member, text string) bool {
	digits := text
	if len(text) > 1 && text[0] == '-' {
		digits = text[1:]
	}
	if text != "0" && (digits == "" || digits[0] < '1') { // unlike JSON, strconv allows a plus sign and leading zeros
		return false
	}
	switch f.kind {
	case protoreflect.Uint32Kind, protoreflect.Uint64Kind, protoreflect.Fixed32Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, bitsOf(f.kind))
		d.number(f, n)
		return err == nil
	case protoreflect.Sint32Kind, protoreflect.Sint64Kind:
		n, err := strconv.ParseInt(text, 10, bitsOf(f.kind))
		d.number(f, protowire.EncodeZigZag(n))
		return err == nil
	default:
		n, err := strconv.ParseInt(text, 10, bitsOf(f.kind))
		d.number(f, uint64(n))
		return err == nil
	}
}

func (d *decoder) delimited(f *member, data []byte) {
	d.out = protowire.AppendBytes(protowire.AppendTag(d.out, f.number, protowire.BytesType), data)
}

// number writes the bits of a value that is not delimited.
func (d *decoder) number(f *member, n uint64) {
	switch f.kind {
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind:
		d.out = protowire.AppendFixed32(protowire.AppendTag(d.out, f.number, protowire.Fixed32Type), uint32(n))
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind, protoreflect.DoubleKind:
		d.out = protowire.AppendFixed64(protowire.AppendTag(d.out, f.number, protowire.Fixed64Type), n)
	default:
		d.out = protowire.AppendVarint(protowire.AppendTag(d.out, f.number, protowire.VarintType), n)
	}
}

// plainNames returns layout.byName.
func plainNames(l *layout) map[string]*member {
	if l.isWellKnown || l.descriptor.RequiredNumbers().Len() > 0 || len(l.members) > maxPlainFields {
		return nil
	}
	byName := map[string]*member{}
	for i := range l.members {
		fd := l.members[i].field
		for _, name := range []string{fd.TextName(), fd.JSONName()} {
			if jsonfield.Of(l.descriptor, name) == fd && isPlain(fd) {
				byName[name] = &l.members[i]
			}
		}
	}
	return byName
}

// isPlain reports whether the decoder can translate a field. For two of protobuf's own types, even null is a value.
func isPlain(fd protoreflect.FieldDescriptor) bool {
	switch fd.Kind() {
	case protoreflect.MessageKind:
		return !fd.IsMap() && fd.Message().FullName() != valueName
	case protoreflect.EnumKind:
		return fd.Enum().FullName() != nullName
	default:
		return fd.Kind() != protoreflect.GroupKind
	}
}

// bitOf returns member.bit.
func bitOf(fd protoreflect.FieldDescriptor) uint64 {
	if oneof := fd.ContainingOneof(); oneof != nil {
		fd = oneof.Fields().Get(0)
	}
	return 1 << fd.Index()
}

// bitsOf returns the size of a kind of number.
func bitsOf(kind protoreflect.Kind) int {
	switch kind {
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind, protoreflect.Uint32Kind,
		protoreflect.Fixed32Kind, protoreflect.FloatKind:
		return 32
	default:
		return 64
	}
}

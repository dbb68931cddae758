package wiregen

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// maxLengthBytes is the most that the length of a string, a list or a message takes.
const maxLengthBytes = 5

// inOrder returns the fields of m in the order in which the runtime writes them: first those that are in no oneof, by
// number, and then the oneofs.
func inOrder(m *protogen.Message) (fields []*protogen.Field, oneofs []*protogen.Oneof) {
	fields = slices.DeleteFunc(slices.Clone(m.Fields), inOneof)
	slices.SortFunc(fields, func(a, b *protogen.Field) int { return cmp.Compare(a.Desc.Number(), b.Desc.Number()) })
	return fields, slices.DeleteFunc(slices.Clone(m.Oneofs), func(o *protogen.Oneof) bool { return o.Desc.IsSynthetic() })
}

func inOneof(f *protogen.Field) bool { return f.Oneof != nil && !f.Oneof.Desc.IsSynthetic() }
func isText(f *protogen.Field) bool  { return f.Desc.Kind() == protoreflect.StringKind }
func isBytes(f *protogen.Field) bool { return f.Desc.Kind() == protoreflect.BytesKind }

func isFloat(f *protogen.Field) bool {
	return f.Desc.Kind() == protoreflect.FloatKind || f.Desc.Kind() == protoreflect.DoubleKind
}

// isPointer reports whether a singular field that is in no oneof has a pointer to a number or a string.
func isPointer(f *protogen.Field) bool {
	return f.Desc.HasPresence() && f.Message == nil && !isBytes(f)
}

// keyAndValue returns the fields of a map's entry.
func keyAndValue(f *protogen.Field) (key, value *protogen.Field) {
	return f.Message.Fields[0], f.Message.Fields[1]
}

// wireType returns the wire type of one value of f.
func wireType(f *protogen.Field) protowire.Type {
	switch f.Desc.Kind() {
	case protoreflect.StringKind, protoreflect.BytesKind, protoreflect.MessageKind:
		return protowire.BytesType
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind:
		return protowire.Fixed32Type
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind, protoreflect.DoubleKind:
		return protowire.Fixed64Type
	default:
		return protowire.VarintType
	}
}

// tagOf returns the encoded tag of f.
func tagOf(f *protogen.Field) []byte {
	if f.Desc.IsPacked() {
		return protowire.AppendTag(nil, f.Desc.Number(), protowire.BytesType)
	}
	return protowire.AppendTag(nil, f.Desc.Number(), wireType(f))
}

// fixedBytes returns the size that all values of f have, or 0.
func fixedBytes(f *protogen.Field) int {
	switch {
	case f.Desc.Kind() == protoreflect.BoolKind:
		return 1
	case wireType(f) == protowire.Fixed32Type:
		return 4
	case wireType(f) == protowire.Fixed64Type:
		return 8
	}
	return 0
}

// maxBytes returns the most that a value of f takes, apart from its tag and from what follows its length.
func maxBytes(f *protogen.Field) int {
	if wireType(f) == protowire.BytesType {
		return maxLengthBytes
	}
	return cmp.Or(fixedBytes(f), binary.MaxVarintLen64)
}

// goType returns the Go type of one value of f.
func (p *printer) goType(f *protogen.Field) string {
	switch f.Desc.Kind() {
	case protoreflect.MessageKind:
		return "*" + p.name(f.Message.GoIdent)
	case protoreflect.EnumKind:
		return p.name(f.Enum.GoIdent)
	case protoreflect.BytesKind:
		return "[]byte"
	case protoreflect.FloatKind:
		return "float32"
	case protoreflect.DoubleKind:
		return "float64"
	case protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return "int32"
	case protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		return "int64"
	case protoreflect.Fixed32Kind:
		return "uint32"
	case protoreflect.Fixed64Kind:
		return "uint64"
	default:
		return f.Desc.Kind().String()
	}
}

// toBits returns the expression for the unsigned integer that encodes the number x.
func (p *printer) toBits(f *protogen.Field, x string) string {
	switch f.Desc.Kind() {
	case protoreflect.BoolKind:
		return fmt.Sprintf("%s.EncodeBool(%s)", p.use(protowirePackage), x)
	case protoreflect.Sint32Kind, protoreflect.Sint64Kind:
		return fmt.Sprintf("%s.EncodeZigZag(int64(%s))", p.use(protowirePackage), x)
	case protoreflect.FloatKind:
		return fmt.Sprintf("%s.Float32bits(%s)", p.use("math"), x)
	case protoreflect.DoubleKind:
		return fmt.Sprintf("%s.Float64bits(%s)", p.use("math"), x)
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return fmt.Sprintf("uint32(%s)", x)
	default:
		return fmt.Sprintf("uint64(%s)", x)
	}
}

// fromBits returns the expression for the number that the uint64 v encodes.
func (p *printer) fromBits(f *protogen.Field) string {
	switch f.Desc.Kind() {
	case protoreflect.BoolKind:
		return "v != 0"
	case protoreflect.Sint32Kind:
		return fmt.Sprintf("int32(%s.DecodeZigZag(uint64(uint32(v))))", p.use(protowirePackage))
	case protoreflect.Sint64Kind:
		return p.use(protowirePackage) + ".DecodeZigZag(v)"
	case protoreflect.FloatKind:
		return p.use("math") + ".Float32frombits(uint32(v))"
	case protoreflect.DoubleKind:
		return p.use("math") + ".Float64frombits(v)"
	default:
		return p.goType(f) + "(v)"
	}
}

// presence returns the condition under which a singular field that is in no oneof is encoded, and its value then.
func (p *printer) presence(f *protogen.Field) (condition, value string) {
	x := "m." + f.GoName
	switch {
	case isPointer(f):
		return x + " != nil", "*" + x
	case f.Desc.HasPresence():
		return x + " != nil", x
	case isText(f), isBytes(f):
		return "len(" + x + ") > 0", x
	case isFloat(f):
		return p.toBits(f, x) + " != 0", x // the runtime writes -0
	case f.Desc.Kind() == protoreflect.BoolKind:
		return x, x
	}
	return x + " != 0", x
}

// isNegativeZero returns the condition under which the value x of f is -0 and has no presence, or "". Package codec
// encodes it as 0, unlike the runtime.
func (p *printer) isNegativeZero(f *protogen.Field, x string) string {
	if !isFloat(f) || f.Desc.HasPresence() || f.Desc.IsList() || f.Parent.Desc.IsMapEntry() {
		return ""
	}
	return fmt.Sprintf("%s == 1<<%d", p.toBits(f, x), 8*fixedBytes(f)-1)
}

// wouldBeRounded returns the condition under which the value x of f is not plain because it is a JS_NUMBER, or "".
func (p *printer) wouldBeRounded(f *protogen.Field, x string) string {
	options, _ := f.Desc.Options().(*descriptorpb.FieldOptions)
	if options.GetJstype() != descriptorpb.FieldOptions_JS_NUMBER {
		return ""
	}
	return fmt.Sprintf("o.IsPlain() && !wire.IsJSNumber(%s)", x)
}

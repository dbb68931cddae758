package sensitive

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/anypb"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// MaskText is what people see of the value of a sensitive field.
const MaskText = "(masked)"

// Field reports whether the value of a field is kept from logs, traces and
// operators: it has the option sensitive, or protobuf's own debug_redact.
func Field(fd protoreflect.FieldDescriptor) bool {
	if options, ok := fd.Options().(*descriptorpb.FieldOptions); ok && options.GetDebugRedact() {
		return true
	}
	own, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return own.GetSensitive()
}

// Masked returns a message of an application as a tree that encoding/json
// writes, with a Mask wherever a sensitive field has a value, however deep.
// Whatever shows messages to people (logs, traces, watch, a portal) shows this.
// Names are those of the .proto file.
func Masked(m proto.Message) (any, error) {
	tree, err := Revealed(m)
	if err != nil {
		return nil, err
	}
	return mask(m.ProtoReflect(), tree), nil
}

// Revealed is Masked without masks, for those who may see all.
func Revealed(m proto.Message) (any, error) {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var tree any
	if err := json.Unmarshal(text, &tree); err != nil {
		return nil, err
	}
	return tree, nil
}

// Mask stands for a value. Two are equal if the values are, which is all that
// can be learned of them.
type Mask struct{ sum [sha256.Size]byte }

func maskOf(tree any) Mask {
	raw, err := json.Marshal(tree) // what protojson wrote
	if err != nil {
		raw = fmt.Append(nil, tree)
	}
	return Mask{sha256.Sum256(raw)}
}

// String implements fmt.Stringer.
func (Mask) String() string { return MaskText }

// GoString implements fmt.GoStringer.
func (Mask) GoString() string { return MaskText }

// MarshalText implements encoding.TextMarshaler.
func (Mask) MarshalText() ([]byte, error) { return []byte(MaskText), nil }

// mask replaces what is sensitive in the tree of a message.
func mask(m protoreflect.Message, tree any) any {
	if packed, ok := m.Interface().(*anypb.Any); ok {
		inner, err := packed.UnmarshalNew()
		if err != nil {
			return maskOf(tree) // nobody knows what is in it
		}
		return mask(inner.ProtoReflect(), tree)
	}
	fields, ok := tree.(map[string]any)
	if !ok {
		return tree // a message that JSON has a notation of its own for
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := fd.TextName()
		at, there := fields[name]
		switch {
		case !there:
		case Field(fd):
			fields[name] = maskOf(at)
		case fd.IsMap():
			entries, ok := at.(map[string]any)
			if !ok || fd.MapValue().Message() == nil {
				break
			}
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				entries[k.String()] = mask(v.Message(), entries[k.String()])
				return true
			})
		case fd.Message() == nil:
		case fd.IsList():
			list, _ := at.([]any)
			for i := range min(len(list), v.List().Len()) {
				list[i] = mask(v.List().Get(i).Message(), list[i])
			}
		default:
			fields[name] = mask(v.Message(), at)
		}
		return true
	})
	return tree
}

// Has reports whether a message of a type, or one within it, can have
// a sensitive field.
func Has(d protoreflect.MessageDescriptor) bool {
	return hasSensitive(d, map[protoreflect.FullName]bool{})
}

func hasSensitive(d protoreflect.MessageDescriptor, seen map[protoreflect.FullName]bool) bool {
	if seen[d.FullName()] {
		return false
	}
	seen[d.FullName()] = true
	for i := range d.Fields().Len() {
		fd := d.Fields().Get(i)
		if Field(fd) || fd.Message() != nil && hasSensitive(fd.Message(), seen) {
			return true
		}
	}
	return false
}

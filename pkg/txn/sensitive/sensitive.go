package sensitive

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/anypb"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// MaskText is shown in place of the value of a sensitive field.
const MaskText = "(masked)"

// Password reports whether fd holds a password as its user has typed it: it is text or bytes, and its name ends in
// "password" or "passphrase", but does not begin with "hashed_" or "encrypted_". An edge stores nothing that depends on
// its value.
func Password(fd protoreflect.FieldDescriptor) bool {
	name := strings.ToLower(string(fd.Name()))
	if !strings.HasSuffix(name, "password") && !strings.HasSuffix(name, "passphrase") {
		return false
	}
	if strings.HasPrefix(name, "hashed_") || strings.HasPrefix(name, "encrypted_") {
		return false
	}
	if m := fd.Message(); m != nil {
		return m.FullName() == "google.protobuf.StringValue" || m.FullName() == "google.protobuf.BytesValue"
	}
	return fd.Kind() == protoreflect.StringKind || fd.Kind() == protoreflect.BytesKind
}

// Field reports whether fd has the option sensitive, secret or debug_redact, or is a [Password]. The values
// of such fields are hidden from logs, traces and operators.
func Field(fd protoreflect.FieldDescriptor) bool {
	if options, ok := fd.Options().(*descriptorpb.FieldOptions); ok && options.GetDebugRedact() {
		return true
	}
	own, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return own.GetSensitive() || own.GetSecret() || Password(fd)
}

// Secret reports whether fd has the secret option. Nobody may reveal a message that contains such a field.
func Secret(fd protoreflect.FieldDescriptor) bool {
	own, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return own.GetSecret()
}

// Masked converts m to a tree of values for encoding/json, with the field names of the .proto file.
// Every populated sensitive field, at any depth, is replaced by a Mask. Use it wherever application
// messages are shown to people, as in logs, traces and the portal.
func Masked(m proto.Message) (any, error) { return Options{}.Masked(m) }

// Revealed is like Masked but keeps sensitive values. Use it only for viewers who are authorized to
// see them.
func Revealed(m proto.Message) (any, error) { return Options{}.Revealed(m) }

// Options selects the form of a tree. Compare only the masks of trees that have the same form.
type Options struct {
	// Zeros includes the fields that JSON normally omits, such as 0, false and "". They are not masked.
	Zeros bool
}

// Masked is like the function [Masked].
func (o Options) Masked(m proto.Message) (any, error) {
	tree, err := o.Revealed(m)
	if err != nil {
		return nil, err
	}
	return mask(m.ProtoReflect(), tree), nil
}

// Revealed is like the function [Revealed].
func (o Options) Revealed(m proto.Message) (any, error) {
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: o.Zeros}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var tree any
	if err := json.Unmarshal(text, &tree); err != nil {
		return nil, err
	}
	return tree, nil
}

// Mask is a placeholder for a sensitive value. Two masks are equal if their values are equal; a
// mask reveals nothing else.
type Mask struct{ sum [sha256.Size]byte }

func maskOf(tree any) Mask {
	raw, err := json.Marshal(tree) // tree was decoded from JSON, so this should not fail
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

// mask replaces the sensitive values in tree, which is the JSON form of m.
func mask(m protoreflect.Message, tree any) any {
	if packed, ok := m.Interface().(*anypb.Any); ok {
		inner, err := packed.UnmarshalNew()
		if err != nil {
			return maskOf(tree) // an unknown type may have sensitive fields
		}
		return mask(inner.ProtoReflect(), tree)
	}
	fields, ok := tree.(map[string]any)
	if !ok {
		return tree // a well-known type with a special JSON form
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := fd.TextName()
		at, present := fields[name]
		switch {
		case !present:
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

// Has reports whether the message type d has a sensitive field at any depth.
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

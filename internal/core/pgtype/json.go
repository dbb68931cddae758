package pgtype

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

const (
	// wireKey is the only key of a JSON object that holds a field in protobuf wire format.
	wireKey = "@wire"
	// maxDepth limits JSON nesting. PostgreSQL's parser is recursive, and its stack size is a
	// server setting.
	maxDepth = 256
)

// encodeJSON returns the JSON text of a message, list or map field. It falls back to the wire
// format if the value has no storable JSON form. If the field is doubtful (see doubtfulField), it
// also falls back if the text does not decode to the same value.
func encodeJSON(r protoreflect.Message, fd protoreflect.FieldDescriptor, doubtful bool) ([]byte, error) {
	if !r.Has(fd) {
		return emptyJSON(fd), nil
	}
	// Copy the field into an otherwise empty message, so that the standard marshalers can encode
	// lists and maps.
	alone := r.New()
	alone.Set(fd, r.Get(fd))
	text := jsonOf(alone)
	if text != nil && !doubtful {
		return text, nil
	}
	wire, err := proto.MarshalOptions{AllowPartial: true, Deterministic: true}.Marshal(alone.Interface())
	if err != nil {
		return nil, err
	}
	if text != nil && readsAs(alone, fd, text, wire) {
		return text, nil
	}
	return json.Marshal(map[string][]byte{wireKey: wire})
}

// emptyJSON returns the JSON text of an empty list or map.
func emptyJSON(fd protoreflect.FieldDescriptor) []byte {
	if fd.IsMap() {
		return []byte("{}")
	}
	return []byte("[]")
}

// jsonOf returns the JSON of a message's only populated field, or nil if the field has no storable
// JSON form.
func jsonOf(alone protoreflect.Message) []byte {
	object, err := protojson.MarshalOptions{AllowPartial: true, UseProtoNames: true, UseEnumNumbers: true}.
		Marshal(alone.Interface())
	if err != nil {
		return nil
	}
	// protojson inserts random whitespace.
	var compact bytes.Buffer
	if err := json.Compact(&compact, object); err != nil {
		return nil
	}
	text := compact.Bytes() // {"name":…}
	// Strip the enclosing object: its closing brace, and everything up to the end of the only key.
	_, text, ok := bytes.Cut(text[:len(text)-1], []byte(`":`))
	if !ok || !storable(text) {
		return nil
	}
	return text
}

// readsAs reports whether a field's JSON text and its wire encoding decode to the same value.
// Unknown fields are ignored, except inside an Any, whose contents are opaque bytes.
func readsAs(m protoreflect.Message, fd protoreflect.FieldDescriptor, text, wire []byte) bool {
	known, back := m.New(), m.New()
	options := proto.UnmarshalOptions{AllowPartial: true, DiscardUnknown: true}
	return options.Unmarshal(wire, known.Interface()) == nil &&
		decodeJSON(back, fd, text) == nil && proto.Equal(known.Interface(), back.Interface())
}

// takenName reports whether a field's name is another field's JSON name, in which case protojson
// would decode it into the other field.
func takenName(fd protoreflect.FieldDescriptor) bool {
	other := fd.ContainingMessage().Fields().ByJSONName(fd.TextName())
	return other != nil && other.Number() != fd.Number()
}

// doubtfulField reports whether a field may fail to round-trip through protojson. This is the case if it or a nested
// field has a name collision (see takenName), or is a NullValue, whose numbers all become null. It is also the case for
// a message with extensions, and for an Any, which may contain anything.
func doubtfulField(fd protoreflect.FieldDescriptor) bool {
	doubtful := func(fd protoreflect.FieldDescriptor) bool {
		return takenName(fd) || fd.Enum() != nil && fd.Enum().FullName() == "google.protobuf.NullValue" ||
			protowalk.IsAny(fd) || fd.Message() != nil && fd.Message().ExtensionRanges().Len() > 0
	}
	return doubtful(fd) || protowalk.HasField(fd.Message(), doubtful)
}

// storable reports whether PostgreSQL preserves the value of a JSON text, and the text cannot be
// mistaken for the wire-format wrapper.
func storable(text []byte) bool {
	if bytes.Contains(text, []byte(`\u0000`)) {
		return false
	}
	deepest, negativeZero := scan(text)
	return deepest <= maxDepth && !negativeZero && wireForm(text) == nil
}

// scan returns the maximum nesting depth of a JSON text and whether it contains the number -0,
// which PostgreSQL converts to 0.
func scan(text []byte) (deepest int, negativeZero bool) {
	level, inString := 0, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			level++
			deepest = max(deepest, level)
		case c == '}' || c == ']':
			level--
		case c == '-' && bytes.HasPrefix(text[i:], []byte("-0")) && !bytes.HasPrefix(text[i:], []byte("-0.")):
			negativeZero = true
		}
	}
	return deepest, negativeZero
}

// wireForm returns the content of {"@wire": "…"}, or nil for any other JSON.
func wireForm(text []byte) []byte {
	if !bytes.Contains(text, []byte(wireKey)) {
		return nil
	}
	var object map[string]json.RawMessage
	if json.Unmarshal(text, &object) != nil || len(object) != 1 {
		return nil
	}
	var encoded string
	if json.Unmarshal(object[wireKey], &encoded) != nil {
		return nil
	}
	wire, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return nil
	}
	// An empty encoding must not be nil, which means that the text is ordinary JSON.
	return append([]byte{}, wire...)
}

// decodeJSON sets a message, list or map field from JSON text.
func decodeJSON(r protoreflect.Message, fd protoreflect.FieldDescriptor, value any) error {
	var text []byte
	switch v := value.(type) {
	case []byte:
		text = v
	case string:
		text = []byte(v)
	default:
		return fmt.Errorf("a value of type %T is not JSON text", value)
	}
	alone := r.New()
	if wire := wireForm(text); wire != nil {
		if err := (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(wire, alone.Interface()); err != nil {
			return err
		}
	} else {
		// The text is spliced into an object below, where a fragment could close it or add other fields.
		if !json.Valid(text) {
			return errors.New("the value is not JSON")
		}
		name := fd.TextName()
		if takenName(fd) {
			// protojson tries the JSON names first, and would choose the other field.
			name = fd.JSONName()
		}
		object, _ := appendString(append(make([]byte, 0, len(text)+64), '{'), name)
		object = append(object, ':')
		object = append(object, text...)
		object = append(object, '}')
		options := protojson.UnmarshalOptions{AllowPartial: true, DiscardUnknown: true}
		if err := options.Unmarshal(object, alone.Interface()); err != nil {
			return err
		}
	}
	if alone.Has(fd) {
		r.Set(fd, alone.Get(fd))
	}
	return nil
}

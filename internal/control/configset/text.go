package configset

import (
	"bytes"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// JSON formats an instance as one line of JSON that Parse accepts as a list element.
func JSON(m proto.Message) string {
	raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return fmt.Sprintf("(%v)", err)
	}
	var compact bytes.Buffer // protojson randomizes its whitespace
	if err := json.Compact(&compact, raw); err != nil {
		return fmt.Sprintf("(%v)", err)
	}
	return compact.String()
}

// differences returns "field: before -> after" for each field that differs between two messages of
// the same type.
func differences(before, after proto.Message) []string {
	b, a := before.ProtoReflect(), after.ProtoReflect()
	fields := a.Descriptor().Fields()
	var out []string
	for i := range fields.Len() {
		fd := fields.Get(i)
		if x, y := onlyField(b, fd), onlyField(a, fd); !proto.Equal(x, y) {
			out = append(out, fmt.Sprintf("%s: %s -> %s", fd.Name(), fieldText(x, fd), fieldText(y, fd)))
		}
	}
	if len(out) == 0 {
		out = append(out, "fields unknown to this program")
	}
	return out
}

// onlyField returns a new message with only the field fd copied from m.
func onlyField(m protoreflect.Message, fd protoreflect.FieldDescriptor) proto.Message {
	out := m.New()
	if m.Has(fd) {
		out.Set(fd, m.Get(fd))
	}
	return out.Interface()
}

func fieldText(m proto.Message, fd protoreflect.FieldDescriptor) string {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	var fields map[string]json.RawMessage
	if err == nil {
		err = json.Unmarshal(raw, &fields)
	}
	var compact bytes.Buffer
	if err == nil && fields[fd.TextName()] == nil {
		return "(not set)" // for example, an unset oneof member
	}
	if err == nil {
		err = json.Compact(&compact, fields[fd.TextName()])
	}
	if err != nil {
		return fmt.Sprintf("(%v)", err)
	}
	return compact.String()
}

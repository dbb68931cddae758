package txnlimit

import (
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// plainMessage returns a message with no fields whose type reserves field number 3.
func plainMessage(t *testing.T) protoreflect.Message {
	t.Helper()
	f, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: proto.String("plain.proto"), Syntax: proto.String("proto3"),
		MessageType: []*descriptorpb.DescriptorProto{{
			Name:          proto.String("Plain"),
			ReservedRange: []*descriptorpb.DescriptorProto_ReservedRange{{Start: proto.Int32(3), End: proto.Int32(4)}},
		}},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return dynamicpb.NewMessage(f.Messages().Get(0))
}

func unknownVarint(n protowire.Number) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, n, protowire.VarintType), 7)
}

func TestUnknownField(t *testing.T) {
	m := plainMessage(t)
	for _, c := range []struct {
		unknown []byte
		number  protowire.Number
	}{{nil, 0}, {unknownVarint(3), 0}, {append(unknownVarint(3), unknownVarint(8)...), 8}} {
		m.SetUnknown(c.unknown)
		if _, number := UnknownField(m.Interface()); number != c.number {
			t.Errorf("%x: found %d, want %d", c.unknown, number, c.number)
		}
		without := WithoutUnknown(m.Interface())
		if len(without.ProtoReflect().GetUnknown()) != 0 || len(m.GetUnknown()) != len(c.unknown) {
			t.Errorf("%x: it became %v, and the message %v", c.unknown, without, m)
		}
		if same := without == m.Interface(); same != (len(c.unknown) == 0) {
			t.Errorf("%x: the same message: %v", c.unknown, same)
		}
	}
}

// Unknown fields are found in nested messages at any depth.
func TestUnknownFieldInNestedMessages(t *testing.T) {
	newer := func(m proto.Message) { m.ProtoReflect().SetUnknown(unknownVarint(1000)) }
	for name, where := range map[string]func(d *descriptorpb.FileDescriptorProto) proto.Message{
		"field":          func(d *descriptorpb.FileDescriptorProto) proto.Message { return d.GetOptions() },
		"list":           func(d *descriptorpb.FileDescriptorProto) proto.Message { return d.GetMessageType()[1] },
		"list in a list": func(d *descriptorpb.FileDescriptorProto) proto.Message { return d.GetMessageType()[1].GetField()[0] },
	} {
		d := &descriptorpb.FileDescriptorProto{
			Options:     &descriptorpb.FileOptions{},
			MessageType: []*descriptorpb.DescriptorProto{{}, {Field: []*descriptorpb.FieldDescriptorProto{{}}}},
		}
		if in, _ := UnknownField(d); in != nil {
			t.Errorf("%s: found something in %v", name, d)
		}
		newer(where(d))
		if in, number := UnknownField(d); in != where(d).ProtoReflect().Descriptor() || number != 1000 {
			t.Errorf("%s: found field %d of %v", name, number, in)
		}
		if in, _ := UnknownField(WithoutUnknown(d)); in != nil {
			t.Errorf("%s: WithoutUnknown kept the field", name)
		}
	}
}

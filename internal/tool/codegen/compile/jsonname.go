package compile

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// jsonNameField is the number of FieldDescriptorProto.json_name.
const jsonNameField = 10

// EachField calls visit for each field of some messages and of those nested in them. protos describes the same messages.
func EachField(
	messages protoreflect.MessageDescriptors, protos []*descriptorpb.DescriptorProto,
	visit func(protoreflect.FieldDescriptor, *descriptorpb.FieldDescriptorProto),
) {
	for i, message := range protos {
		for j, field := range message.GetField() {
			visit(messages.Get(i).Fields().Get(j), field)
		}
		EachField(messages.Get(i).Messages(), message.GetNestedType(), visit)
	}
}

// markJSONName records that a field declares the JSON name that it would have anyway, such as tagList for tag_list. Only
// the source shows that, because a compiler fills in json_name for every field.
func markJSONName(fd protoreflect.FieldDescriptor, field *descriptorpb.FieldDescriptorProto) {
	if fd.JSONName() != apijson.DefaultName(fd.Name()) || fd.JSONName() == fd.TextName() {
		return
	}
	locations := fd.ParentFile().SourceLocations()
	path := locations.ByDescriptor(fd).Path
	if path == nil || locations.ByPath(append(slices.Clone(path), jsonNameField)).Path == nil {
		return
	}
	if field.Options == nil {
		field.Options = &descriptorpb.FieldOptions{}
	}
	proto.SetExtension(field.Options, edgev1.E_DeclaresJsonName, true)
}

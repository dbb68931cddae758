package admin

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The values of FormField.input.
const (
	inputText   = "text"
	inputNumber = "number"
	inputBool   = "bool"
	inputEnum   = "enum"
	inputJSON   = "json"
)

// Form describes the inputs with which the portal edits an instance.
func (m *Model) Form() *adminv1.InstanceForm {
	form := &adminv1.InstanceForm{}
	for _, part := range m.keyParts {
		form.KeyParts = append(form.KeyParts, part.Name)
	}
	for fd := range fieldsOf(m.message) {
		options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
		switch nested := nestedMessage(fd); {
		case options.GetKey():
			form.KeyField = fd.TextName()
		// A sensitive message is masked as a whole, and the message of a oneof must be removable as a whole.
		case nested != nil && !sensitive.Field(fd) && !inOneof(fd):
			for inner := range fieldsOf(nested) {
				form.Fields = append(form.Fields, formField(fd.TextName()+".", inner))
			}
		default:
			form.Fields = append(form.Fields, formField("", fd))
		}
	}
	return form
}

func inOneof(fd protoreflect.FieldDescriptor) bool {
	return fd.ContainingOneof() != nil && !fd.ContainingOneof().IsSynthetic()
}

func formField(prefix string, fd protoreflect.FieldDescriptor) *adminv1.FormField {
	f := &adminv1.FormField{Path: prefix + fd.TextName(), Input: inputOf(fd), Type: typeName(fd), Optional: fd.HasPresence()}
	switch {
	case fd.IsMap():
		f.Type = fmt.Sprintf("map<%s, %s>", typeName(fd.MapKey()), typeName(fd.MapValue()))
	case fd.IsList():
		f.Type = "repeated " + f.GetType()
	case fd.Enum() != nil:
		for i := range fd.Enum().Values().Len() {
			f.Choices = append(f.Choices, string(fd.Enum().Values().Get(i).Name()))
		}
	}
	return f
}

func typeName(fd protoreflect.FieldDescriptor) string {
	switch {
	case fd.Message() != nil:
		return string(fd.Message().Name())
	case fd.Enum() != nil:
		return string(fd.Enum().Name())
	}
	return fd.Kind().String()
}

// inputOf says in which form a person writes the value of a field.
func inputOf(fd protoreflect.FieldDescriptor) string {
	switch message := fd.Message(); {
	case fd.Cardinality() == protoreflect.Repeated:
		return inputJSON
	case fd.Kind() == protoreflect.BoolKind:
		return inputBool
	case fd.Enum() != nil:
		return inputEnum
	case isNumeric(fd):
		return inputNumber
	case message == nil:
		return inputText
	case message.ParentFile().Path() == "google/protobuf/wrappers.proto":
		return inputOf(message.Fields().ByName("value"))
	}
	switch fd.Message().FullName() {
	case "google.protobuf.Timestamp", "google.protobuf.Duration", "google.protobuf.FieldMask":
		return inputText
	}
	return inputJSON
}

package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Model turns what an admin has written into instances of one Concern. Its errors may quote values.
type Model struct {
	Concern string

	empty   func() proto.Message
	keyOf   func(proto.Message) string
	message protoreflect.MessageDescriptor
	// keyParts is nil unless the key is composite.
	keyParts []pgtype.Path
}

// Model returns the model of a Concern, or an error if admins cannot edit its instances.
func (t Types) Model(concern string) (*Model, error) {
	messages := t.Concerns[concern]
	if messages.KeyOf == nil {
		return nil, txn.Errorf(errcode.InvalidArgument,
			"%s is not one of the Concerns that this program declares; the platform maintains indexes and jobs itself", concern)
	}
	message := messages.Instance().ProtoReflect().Descriptor()
	return &Model{
		Concern: concern, empty: messages.Instance, keyOf: messages.KeyOf, message: message,
		keyParts: pgtype.KeyParts(message),
	}, nil
}

// Step returns the step of a built-in command.
func (m *Model) Step(key, command string, payload proto.Message) txn.TypedStep[proto.Message] {
	access := rkcyv1.Access_ACCESS_WRITE
	if command == txn.CommandRead {
		access = rkcyv1.Access_ACCESS_READ
	}
	return rkcyimpl.NewStep(m.Concern, key, command, access, payload, m.empty)
}

// Decode returns the new instance that a JSON object describes, and its key. The object may give a composite key by
// the names of its parts.
func (m *Model) Decode(object []byte) (instance proto.Message, key string, err error) {
	object, err = m.joinKey(object)
	if err != nil {
		return nil, "", err
	}
	instance, err = m.unmarshal(object)
	if err != nil {
		return nil, "", err
	}
	key = m.keyOf(instance)
	if err := txnlimit.CheckKey(key); err != nil {
		return nil, "", err
	}
	return instance, key, nil
}

// joinKey replaces the parts of a composite key in a JSON object with the key field.
func (m *Model) joinKey(object []byte) ([]byte, error) {
	var members map[string]json.RawMessage
	if m.keyParts == nil || json.Unmarshal(object, &members) != nil {
		return object, nil //nolint:nilerr // protojson describes invalid JSON better
	}
	keyField := m.keyParts[0].Field.TextName()
	var parts, missing []string
	for _, part := range m.keyParts {
		value := members[part.Name]
		delete(members, part.Name)
		var text string
		var number json.Number
		switch {
		case value != nil && json.Unmarshal(value, &text) == nil && text != "":
			parts = append(parts, text)
		case value != nil && json.Unmarshal(value, &number) == nil && number != "":
			parts = append(parts, number.String())
		default:
			missing = append(missing, part.Name)
		}
	}
	// One of the parts may have the name of the key field.
	givesWholeKey := len(parts) == 0 || len(parts) == 1 && m.isKeyPart(keyField)
	switch {
	case givesWholeKey:
		return object, nil
	case len(missing) > 0:
		return nil, fmt.Errorf("the key lacks its part %s", missing[0])
	case members[keyField] != nil:
		return nil, fmt.Errorf("give either %s or its parts, not both", keyField)
	case !utf8.Valid(object): // package json would replace the invalid bytes
		return nil, errors.New("the text is not valid UTF-8")
	}
	members[keyField], _ = json.Marshal(txn.JoinKey(parts...)) // cannot fail for a string
	return json.Marshal(members)
}

func (m *Model) isKeyPart(name string) bool {
	for _, part := range m.keyParts {
		if part.Name == name {
			return true
		}
	}
	return false
}

func (m *Model) unmarshal(object []byte) (proto.Message, error) {
	instance := m.empty()
	return instance, jsonfield.UnmarshalAssembled(object, instance)
}

func errNoField(message protoreflect.MessageDescriptor, name string) error {
	var known []string
	for fd := range fieldsOf(message) {
		known = append(known, fd.TextName())
	}
	return fmt.Errorf("%s has no field %q%s; its fields are %s", message.Name(), name, suggest.Hint(name, known), strings.Join(known, ", "))
}

func fieldsOf(message protoreflect.MessageDescriptor) iter.Seq[protoreflect.FieldDescriptor] {
	return func(yield func(protoreflect.FieldDescriptor) bool) {
		for i := range message.Fields().Len() {
			if !yield(message.Fields().Get(i)) {
				return
			}
		}
	}
}

// nestedMessage returns the type of a field if that is a single message whose JSON form lists its fields, and
// otherwise nil.
func nestedMessage(fd protoreflect.FieldDescriptor) protoreflect.MessageDescriptor {
	if fd.Message() == nil || fd.Cardinality() == protoreflect.Repeated || fd.Message().FullName().Parent() == "google.protobuf" {
		return nil
	}
	return fd.Message()
}

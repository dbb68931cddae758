package bulkload

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Assignments reads arguments of the form FIELD=VALUE like the cells of one row, and returns them as a JSON object. An
// empty value becomes null if isPatch is true, and is otherwise left out, so that it creates no message around its field.
func Assignments(concern rkcyimpl.Concern, args []string, isPatch bool) ([]byte, error) {
	var names, texts []string
	for _, arg := range args {
		name, text, ok := strings.Cut(arg, "=")
		if !ok || isBlank(name) {
			return nil, fmt.Errorf("%q is not FIELD=VALUE", arg)
		}
		names, texts = append(names, name), append(texts, text)
	}
	r := newReader(concern, cells{withoutFlags: true})
	columns, err := r.columns(names)
	if err != nil {
		return nil, err
	}
	d := r.newDraft()
	object := map[string]any{}
	for i, c := range columns {
		value, err := c.assign(d, texts[i])
		if err != nil {
			return nil, c.blame(texts[i], err)
		}
		if c.part < 0 && (value != nil || isPatch) {
			c.objectIn(object)[c.field.TextName()] = value
		}
	}
	if err := r.key.join(d); err != nil {
		return nil, err
	}
	if d.instance.Has(r.key.field) {
		object[r.key.field.TextName()] = d.instance.Get(r.key.field).String()
	}
	return json.Marshal(object)
}

// assign returns the JSON form of a value, or nil if it is empty or a part of the key. It stores only the key in d.
func (c *column) assign(d draft, text string) (json.RawMessage, error) {
	switch {
	case text == "":
		return nil, nil
	case !utf8.ValidString(text): // package json would replace the invalid bytes
		return nil, errors.New("the text is not valid UTF-8")
	case c.takesJSON() && json.Valid([]byte(text)): // a patch needs the nulls, zeros and masks that decoding would lose
		return json.RawMessage(text), nil
	}
	// No spreadsheet has touched a text, but only JSON itself implies base64.
	isBytes := c.field.Kind() == protoreflect.BytesKind || c.messageName() == "google.protobuf.BytesValue"
	value, err := c.parse(d, text, !isBytes)
	if err != nil || !value.IsValid() {
		return nil, err
	}
	if c.isKey && c.field.Kind() == protoreflect.StringKind {
		return nil, c.set(d, value)
	}
	holder := c.holder(d)
	holder.Set(c.field, value)
	encoded, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(holder.Interface())
	if err != nil {
		return nil, err
	}
	var members map[string]json.RawMessage
	err = json.Unmarshal(encoded, &members)
	return members[c.field.TextName()], err
}

// messageName returns the type of the column's field if that is a message, and otherwise "".
func (c *column) messageName() protoreflect.FullName {
	if c.field.Message() == nil {
		return ""
	}
	return c.field.Message().FullName()
}

// takesJSON reports whether the column's values are written as JSON, as those of a list, a map and most messages are.
func (c *column) takesJSON() bool {
	if c.field.Cardinality() == protoreflect.Repeated {
		return true
	}
	switch c.messageName() {
	case "", "google.protobuf.Timestamp", "google.protobuf.Duration", "google.protobuf.FieldMask":
		return false
	}
	return !isWrapper(c.field.Message())
}

// objectIn returns the object within that of an instance to which the column's field belongs, and adds it if necessary.
func (c *column) objectIn(object map[string]any) map[string]any {
	for _, field := range c.outer {
		inner, exists := object[field.TextName()].(map[string]any)
		if !exists {
			inner = map[string]any{}
			object[field.TextName()] = inner
		}
		object = inner
	}
	return object
}

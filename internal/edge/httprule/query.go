package httprule

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
)

// find resolves a dotted path to a singular field and the message that contains it.
func find(m protoreflect.Message, path string) (protoreflect.Message, protoreflect.FieldDescriptor, error) {
	names := strings.Split(path, ".")
	for i, name := range names {
		fd := m.Descriptor().Fields().ByTextName(name)
		switch {
		case fd == nil || fd.IsList() || fd.IsMap():
			return nil, nil, fmt.Errorf("%s has no field %s", m.Descriptor().FullName(), path)
		case i == len(names)-1:
			return m, fd, nil
		case fd.Message() == nil:
			return nil, nil, fmt.Errorf("field %s in path %s is not a message, so it has no subfields", name, path)
		}
		m = m.Mutable(fd).Message()
	}
	return nil, nil, fmt.Errorf("%q is not a field path", path)
}

// addQuery adds the populated fields of m to query.
func addQuery(query url.Values, prefix string, m protoreflect.Message) (err error) {
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := prefix + apijson.Name(fd)
		add := func(name string, fd protoreflect.FieldDescriptor, v protoreflect.Value) {
			var value string
			if value, err = text(fd, v); err == nil {
				query.Add(name, value)
			}
		}
		switch {
		case fd.IsMap():
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				add(name+"["+k.String()+"]", fd.MapValue(), v)
				return err == nil
			})
		case fd.IsList():
			for i := 0; i < v.List().Len() && err == nil; i++ {
				add(name, fd, v.List().Get(i))
			}
		case fd.Message() != nil && !isScalarMessage(fd.Message()):
			err = addQuery(query, name+".", v.Message())
		default:
			add(name, fd, v)
		}
		return err == nil
	})
	return err
}

// isScalarMessage reports whether d is a well-known type whose JSON form is a scalar.
func isScalarMessage(d protoreflect.MessageDescriptor) bool {
	switch d.FullName() {
	case "google.protobuf.Timestamp", "google.protobuf.Duration", "google.protobuf.FieldMask",
		"google.protobuf.DoubleValue", "google.protobuf.FloatValue", "google.protobuf.Int64Value", "google.protobuf.UInt64Value",
		"google.protobuf.Int32Value", "google.protobuf.UInt32Value", "google.protobuf.BoolValue",
		"google.protobuf.StringValue", "google.protobuf.BytesValue":
		return true
	default:
		return false
	}
}

// text formats a value for use in a URL path or query.
func text(fd protoreflect.FieldDescriptor, v protoreflect.Value) (string, error) {
	switch {
	case fd.Message() != nil && !isScalarMessage(fd.Message()):
		return "", fmt.Errorf("%s is a message and cannot be encoded in a path or query", fd.FullName())
	case fd.Message() != nil:
		if mask, ok := v.Message().Interface().(*fieldmaskpb.FieldMask); ok {
			return strings.Join(mask.GetPaths(), ","), nil // the JSON form would use camel case
		}
		raw, err := protojson.Marshal(v.Message().Interface())
		if err != nil {
			return "", err
		}
		var unquoted string
		if json.Unmarshal(raw, &unquoted) == nil {
			return unquoted, nil
		}
		return string(raw), nil
	case fd.Enum() != nil:
		if d := fd.Enum().Values().ByNumber(v.Enum()); d != nil {
			return string(d.Name()), nil
		}
		return strconv.Itoa(int(v.Enum())), nil
	case fd.Kind() == protoreflect.BytesKind:
		return base64.URLEncoding.EncodeToString(v.Bytes()), nil
	default:
		return v.String(), nil
	}
}

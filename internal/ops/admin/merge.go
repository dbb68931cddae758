package admin

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
)

// shape says what the members of a JSON object are. The zero value is for an object of which nothing is known.
type shape struct {
	// message is set if they are its fields, and entry if they are the values of a map.
	message protoreflect.MessageDescriptor
	entry   protoreflect.FieldDescriptor
	// data is true within a Struct or a Value, where null is a value and not a request to remove one.
	data bool
}

func shapeOf(fd protoreflect.FieldDescriptor) shape {
	switch {
	case fd.IsMap():
		return shape{entry: fd.MapValue()}
	case fd.Message() != nil && fd.Message().ParentFile().Path() == "google/protobuf/struct.proto":
		return shape{data: true}
	}
	return shape{message: nestedMessage(fd)}
}

// member returns the name that a member has in a stored object, and the shape of its value.
func (s shape) member(name string) (string, shape, error) {
	switch {
	case s.entry != nil:
		return name, shapeOf(s.entry), nil
	case s.message == nil:
		return name, s, nil
	}
	fd := jsonfield.Of(s.message, name)
	if fd == nil {
		return "", shape{}, errNoField(s.message, name)
	}
	return fd.TextName(), shapeOf(fd), nil
}

// replacement is a value of a patch that is not merged.
type replacement struct{ value any }

// MarshalJSON lets merge compare an object that contains a replacement with the one that was shown.
func (r replacement) MarshalJSON() ([]byte, error) { return json.Marshal(r.value) }

// markReplaced wraps the values of a patch at the given paths.
func markReplaced(patch map[string]any, paths []string) error {
	for _, path := range slices.Compact(slices.Sorted(slices.Values(paths))) {
		names := strings.Split(path, ".")
		object, last := patch, names[len(names)-1]
		for _, name := range names[:len(names)-1] {
			object, _ = object[name].(map[string]any)
		}
		value, given := object[last]
		if !given {
			return invalid("replace", "%s is to be replaced, but the values do not set it", path)
		}
		object[last] = replacement{value}
	}
	return nil
}

// merge returns the result of applying patch to stored, which it may modify. shown is the masked form of stored.
func merge(of shape, stored, shown any, patch map[string]any) (any, error) {
	out, ok := stored.(map[string]any)
	if !ok {
		out = map[string]any{}
	}
	seen, _ := shown.(map[string]any)
	for _, given := range slices.Sorted(maps.Keys(patch)) {
		name, inner, err := of.member(given)
		if err != nil {
			return nil, err
		}
		value := patch[given]
		object, mergeable := value.(map[string]any)
		if r, ok := value.(replacement); ok {
			value = r.value
		}
		switch {
		case value == nil && !of.data:
			delete(out, name)
		case value != nil && canonical(value) == canonical(seen[name]): // unchanged, whatever its masks stand for
		case mergeable:
			out[name], err = merge(inner, out[name], seen[name], object)
			if err != nil {
				return nil, err
			}
		default:
			out[name] = value
		}
	}
	return out, nil
}

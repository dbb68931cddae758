package admin

import (
	"encoding/json"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// patch applies a JSON merge patch (RFC 7396) to a stored instance. It returns the names of the fields that change, and
// a message that has only their new values. The fields in replace are not merged.
//
// The author of the patch has seen masks instead of sensitive values. A mask that comes back where it was shown keeps
// the stored value, and the built-in update refuses any other. No sensitive value is lost unless overwrite is true.
func (m *Model) patch(
	stored proto.Message, patch map[string]any, replace []string, overwrite bool,
) (changes proto.Message, fields []string, _ error) {
	if err := markReplaced(patch, replace); err != nil {
		return nil, nil, err
	}
	shown, err := asShown(stored)
	if err != nil {
		return nil, nil, errNoJSON(err)
	}
	tree, err := sensitive.Revealed(stored)
	if err != nil {
		return nil, nil, errNoJSON(err)
	}
	tree, err = merge(shape{message: m.message}, tree, shown, patch)
	if err != nil {
		return nil, nil, invalid("values", "%v", err)
	}
	object, err := json.Marshal(tree)
	if err != nil {
		return nil, nil, invalid("values", "%v", err)
	}
	after, err := m.unmarshal(object)
	if err != nil {
		return nil, nil, invalid("values", "%v", err)
	}
	if m.keyOf(after) != m.keyOf(stored) {
		return nil, nil, invalid("values", "the key cannot be changed; create another instance, and delete this one")
	}
	changes, fields = changedFields(stored, after, patch)
	if len(fields) == 0 {
		return nil, nil, invalid("values", "the instance has these values already")
	}
	if !overwrite {
		if err := checkSensitiveKept(shown, after); err != nil {
			return nil, nil, err
		}
	}
	return changes, fields, nil
}

// asShown returns an instance as Types.Value shows it.
func asShown(instance proto.Message) (any, error) {
	return sensitive.Options{Zeros: true}.Masked(instance)
}

func errNoJSON(err error) error {
	return txn.Errorf(errcode.FailedPrecondition, "the instance cannot be edited, because it has no JSON form in this program: %w", err)
}

// changedFields returns those fields of the patch that differ between two states, and a message with their later values.
// Other fields may differ too, because JSON drops what only a newer release defines. The update must leave them alone.
func changedFields(before, after proto.Message, patch map[string]any) (changes proto.Message, names []string) {
	a, b := before.ProtoReflect(), after.ProtoReflect()
	out := b.New()
	for fd := range fieldsOf(b.Descriptor()) {
		_, byName := patch[fd.TextName()]
		_, byJSONName := patch[fd.JSONName()]
		same := a.Has(fd) == b.Has(fd) && a.Get(fd).Equal(b.Get(fd))
		if same || !byName && !byJSONName {
			continue
		}
		names = append(names, fd.TextName())
		if b.Has(fd) {
			out.Set(fd, b.Get(fd))
		}
	}
	return out.Interface(), names
}

// checkSensitiveKept returns an error unless every value that was shown as a mask is still in its place.
func checkSensitiveKept(shown any, after proto.Message) error {
	masked, err := asShown(after)
	if err != nil {
		return errNoJSON(err)
	}
	if lost := lostMasks(shown, masked, "", "%s[%d]"); len(lost) > 0 {
		return invalid("overwrite_sensitive",
			"the update would replace or remove the sensitive value of %s; set this option to allow that", lost[0].path)
	}
	return nil
}

package access

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
)

// The mask of a sensitive field that is not text looks like a real zero, and a function can copy it from its request
// into an instance. The edge therefore tells the transaction which fields of the request may be masks, and the
// transaction cannot clear those.

// masksAsUnset reports whether fd is a sensitive field whose masked form is "unset".
func masksAsUnset(fd protoreflect.FieldDescriptor) bool { return !isText(fd) && sensitive.Field(fd) }

// CanHoldUnsetMask reports whether PossibleMasks can find anything in a message of type d.
func CanHoldUnsetMask(d protoreflect.MessageDescriptor) bool {
	return protowalk.HasField(d, masksAsUnset)
}

// PossibleMasks returns the full names of the fields of a request that are unset, as they would be if its client had
// read them masked. Commas separate them.
func PossibleMasks(request proto.Message) string {
	var names []string
	for name, n := range countMaskable(request) {
		if n.unset > 0 {
			names = append(names, string(name))
		}
	}
	slices.Sort(names)
	return strings.Join(names, ",")
}

// occurrences has the values of a field in the messages that set it, and counts those that do not.
type occurrences struct {
	values []protoreflect.Value
	unset  int
}

// losesValueOf reports whether earlier has a value that o has less often.
func (o occurrences) losesValueOf(earlier occurrences) bool {
	left := slices.Clone(o.values)
	for _, value := range earlier.values {
		i := slices.IndexFunc(left, value.Equal)
		if i < 0 {
			return true
		}
		left[i] = left[0]
		left = left[1:]
	}
	return false
}

// countMaskable counts the fields at any depth of m for which masksAsUnset is true.
func countMaskable(m proto.Message) map[protoreflect.FullName]occurrences {
	counts := map[protoreflect.FullName]occurrences{}
	protowalk.EachMessage(m.ProtoReflect(), func(m protoreflect.Message) bool {
		for i := range m.Descriptor().Fields().Len() {
			fd := m.Descriptor().Fields().Get(i)
			if !masksAsUnset(fd) {
				continue
			}
			n := counts[fd.FullName()]
			if m.Has(fd) {
				n.values = append(n.values, m.Get(fd))
			} else {
				n.unset++
			}
			counts[fd.FullName()] = n
		}
		return true
	})
	return counts
}

// CheckNotErased returns an error if an instance that is to be stored has lost the value of a field in masks, which is a
// result of PossibleMasks. stored is the encoding of the instance that it replaces. Either may be nil.
func (r *Rule) CheckNotErased(instance proto.Message, stored []byte, masks string) error {
	if masks == "" || !r.sensitive || instance == nil || len(stored) == 0 {
		return nil
	}
	old := r.Decode(stored)
	if old == nil {
		return nil
	}
	before, after := countMaskable(old), countMaskable(instance)
	suspects := strings.Split(masks, ",")
	for _, name := range slices.Sorted(maps.Keys(after)) { // the error must be the same in every run
		// Removing a whole element of a list, or adding one without the field, erases nothing by mistake.
		erased := after[name].unset > before[name].unset && after[name].losesValueOf(before[name])
		if erased && slices.Contains(suspects, string(name)) {
			return errAmbiguous(string(name.Name()), "send its real value or, to clear it, use a request without this field")
		}
	}
	return nil
}

func errAmbiguous(path, remedy string) error {
	return txn.Errorf(errcode.InvalidArgument,
		"the sensitive field %s is zero or unset in the request, which is also how it looks when masked; %s", path, remedy).
		With(errdetail.Field, path)
}

package service

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Require returns an InvalidArgument error if the value of a request's field is empty.
func Require(field, value string) error {
	if value == "" {
		return txn.Errorf(errcode.InvalidArgument, "%s is missing", field).With(errdetail.Field, field)
	}
	return nil
}

// UpdatePaths returns the paths of a request's update_mask, without the key field, which selects the instance. It
// returns an InvalidArgument error if no path is left, or if one names a field that the instance does not have.
func UpdatePaths(instance proto.Message, key string, mask *fieldmaskpb.FieldMask) ([]string, error) {
	reject := func(format string, args ...any) error {
		return txn.Errorf(errcode.InvalidArgument, format, args...).With(errdetail.Field, "update_mask")
	}
	paths := slices.DeleteFunc(slices.Clone(mask.GetPaths()), func(path string) bool { return path == key })
	switch {
	case len(mask.GetPaths()) == 0:
		return nil, reject("there is nothing to change: update_mask names no field")
	case len(paths) == 0:
		return nil, reject("the %s cannot be changed", key)
	case !mask.IsValid(instance) && !slices.Equal(mask.GetPaths(), []string{txn.AllFields}):
		return nil, reject("update_mask names a field that a %s does not have, in %q", instance.ProtoReflect().Descriptor().Name(), paths)
	default:
		return paths, nil
	}
}

// WithKey returns instance if its key field is set, and otherwise a copy with a key from tx.NewKey. The instance
// may be nil.
func WithKey[M proto.Message](tx txn.Tx, instance M, key protoreflect.Name) M {
	field := instance.ProtoReflect().Descriptor().Fields().ByName(key)
	if instance.ProtoReflect().Get(field).String() != "" {
		return instance
	}
	return withString(instance, field, tx.NewKey())
}

// WithKeyPart is like WithKey for a key of two parts. If the part with the given index is empty, it returns a copy in
// which that part is from tx.NewKey.
func WithKeyPart[M proto.Message](tx txn.Tx, instance M, key protoreflect.Name, part int) M {
	field := instance.ProtoReflect().Descriptor().Fields().ByName(key)
	parts, err := txn.SplitKey(instance.ProtoReflect().Get(field).String(), 2)
	if err != nil || parts[part] != "" { // the create command rejects a malformed key
		return instance
	}
	parts[part] = tx.NewKey()
	return withString(instance, field, txn.JoinKey(parts...))
}

// withString returns a copy of instance in which a field has the given value.
func withString[M proto.Message](instance M, field protoreflect.FieldDescriptor, value string) M {
	out := instance.ProtoReflect().New()
	proto.Merge(out.Interface(), instance)
	out.Set(field, protoreflect.ValueOfString(value))
	return out.Interface().(M)
}

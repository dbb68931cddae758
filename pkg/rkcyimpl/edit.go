package rkcyimpl

import (
	"math"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Edit reads an instance under an exclusive lock, passes it to change, and updates the fields that then differ. read is the
// built-in read of the instance, and keyOf returns the key field.
func Edit[M proto.Message](tx txn.Tx, read txn.TypedStep[M], keyOf func(M) string, change func(M) error) txn.Future[M] {
	lock := read
	lock.Command, lock.Access = txnctx.CommandEdit, rkcyv1.Access_ACCESS_WRITE
	locked := txn.Call(tx, lock)
	after, err := locked.Get()
	if err != nil {
		return failed[M](tx, err)
	}
	before := codec.Clone(after)
	_, calls := tx.Writes(read.Concern, math.MaxInt)
	if err := change(after); err != nil {
		return failed[M](tx, err)
	}
	if keyOf(after) != read.Key {
		return failed[M](tx, txn.Errorf(errcode.InvalidArgument, "Edit cannot change the key of %s %q", read.Concern, read.Key))
	}
	// The update would silently overwrite what a call within the callback has stored.
	if written, _ := tx.Writes(read.Concern, calls); slices.Contains(written, read.Key) {
		if err := checkUnchanged(tx, read, before); err != nil {
			return failed[M](tx, err)
		}
	}
	changes, paths := difference(before, after)
	if len(paths) == 0 {
		return locked
	}
	payload := UpdatePayload(changes, paths...)
	return txn.Call(tx, NewStep(read.Concern, read.Key, txn.CommandUpdate, rkcyv1.Access_ACCESS_WRITE, payload, read.NewResult))
}

// failed returns a future that, like that of a failed call, aborts the transaction unless the function asks for its error.
func failed[M proto.Message](tx txn.Tx, err error) txn.Future[M] {
	raw := tx.Failed(err)
	return txn.NewFuture(func() (none M, _ error) {
		_, err := raw.Get()
		return none, err
	})
}

func checkUnchanged[M proto.Message](tx txn.Tx, read txn.TypedStep[M], before M) error {
	now, found, err := txn.Found(txn.Call(tx, read).Get())
	if err != nil || found && proto.Equal(now, before) {
		return err
	}
	return txn.Errorf(errcode.Internal, "another call has changed %s %q within its Edit; make that call before or after the Edit",
		read.Concern, read.Key)
}

// difference returns the paths of the fields in which two messages differ, and a message with only those fields of after. A
// large instance with a small change thus makes a small call.
func difference(before, after proto.Message) (changes proto.Message, paths []string) {
	changes = after.ProtoReflect().New().Interface()
	fields := codec.Accessors(after)
	for i := range fields {
		field, fd := &fields[i], fields[i].Field
		was, wasSet := field.Get(before)
		is, isSet := field.Get(after)
		switch {
		case wasSet == isSet && (!isSet || is.Equal(was)):
		case wasSet && isSet && hasFieldsOfItsOwn(fd): // the caller may not be allowed to write all of them
			inner, innerPaths := difference(was.Message().Interface(), is.Message().Interface())
			changes.ProtoReflect().Set(fd, protoreflect.ValueOfMessage(inner.ProtoReflect()))
			for _, path := range innerPaths {
				paths = append(paths, string(fd.Name())+"."+path)
			}
		case isSet:
			field.Copy(changes, after)
			paths = append(paths, string(fd.Name()))
		default:
			paths = append(paths, string(fd.Name()))
		}
	}
	return changes, paths
}

// hasFieldsOfItsOwn reports whether fd is a single message that is not a plain value, as a Timestamp is.
func hasFieldsOfItsOwn(fd protoreflect.FieldDescriptor) bool {
	isSingle := fd.Kind() == protoreflect.MessageKind && !fd.IsList() && !fd.IsMap()
	return isSingle && fd.Message().FullName().Parent() != "google.protobuf"
}

package rkcyimpl

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// NewStep returns a step whose result is decoded into a message allocated by newResult. The create
// and delete commands compensate each other by default.
func NewStep[R proto.Message](
	concern, key, command string, access rkcyv1.Access, payload proto.Message, newResult func() R,
) txn.TypedStep[R] {
	s := txn.TypedStep[R]{
		Step:      txn.Step{Concern: concern, Key: key, Command: command, Access: access, Payload: payload},
		NewResult: newResult,
	}
	switch command {
	case txn.CommandCreate:
		s.Compensation = txn.CommandDelete
	case txn.CommandDelete:
		s.Compensation, s.CompensateWithResult = txn.CommandCreate, true
	}
	return s
}

var emptyPayload = &rkcyv1.Empty{}

// EmptyPayload returns the payload of a command that has no input. All steps share it, so it must not be modified.
func EmptyPayload() proto.Message { return emptyPayload }

// AsCaller returns a Tx that makes every call with the rights of the caller; see txn.TypedStep.AsCaller.
func AsCaller(tx txn.Tx) txn.Tx { return &asCaller{tx} }

type asCaller struct{ txn.Tx }

func (t *asCaller) Call(s txn.Step) txn.RawFuture {
	s.AsCaller = s.Command != indextree.CommandLookup // Lookup reveals only the result of the read that follows
	return t.Tx.Call(s)
}

// Trusted returns a Tx whose calls may read and change the instances of other users; see txn.TypedStep.Trusted.
func Trusted(tx txn.Tx) txn.Tx {
	// The platform's own Tx has the memory for its wrapper, which saves an allocation.
	if own, ok := tx.(interface{ Wrapper() *struct{ txn.Tx } }); ok {
		return (*trusted)(own.Wrapper())
	}
	return &trusted{tx}
}

type trusted struct{ txn.Tx }

func (t *trusted) Call(s txn.Step) txn.RawFuture {
	s.Trusted = true
	return t.Tx.Call(s)
}

// RequireRole returns an error if the caller is an end user whose membership does not exist or has none of the roles. Without
// roles, any will do. key is that of the membership, with an empty part for the user.
func RequireRole[R any](tx txn.Tx, concern, key string, roles []R) error {
	result, err := tx.Call(txn.Step{Concern: concern, Key: key, Command: txnctx.CommandRole, Access: rkcyv1.Access_ACCESS_READ}).Get()
	if err != nil || string(result) == txnctx.Unrestricted {
		return err
	}
	role, _ := txnctx.RolesIn(result)
	switch {
	case role == "":
		return txn.Errorf(errcode.PermissionDenied, "you are not a member of this tenant")
	case len(roles) > 0 && !slices.ContainsFunc(roles, func(r R) bool { return fmt.Sprint(r) == role }):
		return txn.Errorf(errcode.PermissionDenied, "this requires one of the roles %v, but yours is %s", roles, role)
	}
	return nil
}

// Lookup reads the instance that has a value in a unique field, given the name of the field's index Concern. valueOf is
// Unique.Value.
func Lookup[M proto.Message](
	tx txn.Tx, index, value string, read func(key string) txn.TypedStep[M], valueOf func(proto.Message) string,
) (none M, _ error) {
	// With AsCaller, the error is the same for an instance that the caller may not see, or whose field is private.
	missing := func() error {
		return txn.Errorf(errcode.NotFound, "no %s has the unique value %q", read("").Concern, value)
	}
	if txnlimit.CheckKey(value) != nil {
		return none, missing()
	}
	entry, err := txn.Call(tx, NewStep(index, value, indextree.CommandLookup, rkcyv1.Access_ACCESS_READ, nil,
		func() *rkcyv1.UniqueEntry { return &rkcyv1.UniqueEntry{} })).Get()
	if err != nil {
		return none, err
	}
	if entry.GetOwner() == "" {
		return none, missing()
	}
	instance, err := txn.Call(tx, read(entry.GetOwner())).Get()
	if txn.CodeOf(err) == errcode.NotFound || err == nil && valueOf(instance) != value {
		return none, missing()
	}
	return instance, err
}

// UpdatePayload returns the payload of the built-in update and upsert commands, which copy the named fields
// from the given message to the instance. Use [txn.AllFields] to copy every field.
//
// The step fails if the message cannot be serialized or no path is given. An empty list
// does not mean all fields, because the update would then clear every field that a client omitted.
func UpdatePayload(in proto.Message, paths ...string) proto.Message {
	if len(paths) == 0 {
		return unserializable{fmt.Errorf("the update names no field; use %q to update every field", txn.AllFields)}
	}
	if slices.Contains(paths, txn.AllFields) {
		paths = nil
	}
	value, err := encodeValue(in)
	if err != nil {
		return unserializable{err}
	}
	return &update{rkcyv1.UpdatePayload{Value: value, Paths: paths}, codec.Schema(in.ProtoReflect().Descriptor())}
}

// encodeValue returns the canonical encoding of the value of an update.
func encodeValue(in proto.Message) ([]byte, error) {
	if generated, ok := in.(wire.Message); ok {
		if value, plain := wire.AppendPlain(nil, generated); plain { // it has neither unknown fields nor an Any
			return value, nil
		}
	}
	value, err := codec.Marshal(txnlimit.ForPayload(in))
	if err != nil {
		return nil, err
	}
	return codec.Canonical(in.ProtoReflect().Type(), value), nil
}

// update is an UpdatePayload with the schema of its value. The schema is not part of the encoding, because a replay or a
// retry in another release must produce the same bytes.
type update struct {
	rkcyv1.UpdatePayload
	schema uint32
}

// Schema returns the value for Transaction.schema.
func (u *update) Schema() uint32 { return u.schema }

// unserializable stands in for an invalid payload. It carries the error to the point where the step is
// called, so that step constructors need not return one.
type unserializable struct{ err error }

func (unserializable) ProtoReflect() protoreflect.Message {
	return (*rkcyv1.Empty)(nil).ProtoReflect()
}

// PayloadError returns the reason why the payload is invalid.
func (u unserializable) PayloadError() error { return u.err }

// ReferenceInputs returns Index.Inputs for the index of a field that refers to a parent.
func ReferenceInputs(field string) func(parent string) []struct{ Field, Value string } {
	return func(parent string) []struct{ Field, Value string } {
		return []struct{ Field, Value string }{{field, parent}}
	}
}

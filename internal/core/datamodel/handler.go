package datamodel

import (
	"bytes"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A change that a handler makes is either stored or fails the command. It is never dropped silently.

// call runs a command on instance, the decoded value of w.Current. It returns the instance to store, and the result.
func (s *Concern) call(
	ctx *concern.Context, v *rkcyv1.Visit, c *Command, w *modelapi.Copy, instance proto.Message, payload []byte,
) (after, result proto.Message, err error) {
	stored := w.Current
	// Decoding or encoding the value has usually shown already that there are no unknown fields.
	needsScan := instance != nil && !c.readOnly && !bytes.Equal(stored.GetValue(), w.WithoutUnknown)
	mayHaveUnknown := needsScan && codec.ScanAs(instance, stored.GetValue()).Unknown()
	var unknown protoreflect.RawFields
	if mayHaveUnknown {
		unknown = instance.ProtoReflect().GetUnknown()
	}
	after, result, err = c.run(*ctx, instance, payload)
	if err != nil { // a handler or a validator has refused; the built-in checks have no transient errors
		return nil, nil, txnstate.ApplicationError(err)
	}
	if c.readOnly || after == nil {
		return after, result, nil
	}
	if result != after && !c.opaqueResult {
		after, result, err = s.reconcile(c, stored, after, result)
	}
	if after == instance && len(unknown) > 0 { // the handler may have reset the message
		after.ProtoReflect().SetUnknown(unknown)
	}
	if err == nil && mayHaveUnknown {
		// keepUnknown writes to nested messages, which the handler may also put into other instances.
		private := codec.Clone(after)
		err = keepUnknown(s, stored, private, after != instance && cannotKnow(v, c, instance))
		if result == after {
			result = private
		}
		after = private
	}
	if err == nil && s.Definition.Fit != nil {
		err = s.Definition.Fit((*handlerctx.Context)(ctx).Inputs().Effective, after)
	}
	if err == nil && !txnstate.Undoing(v) { // a compensation restores what was there
		err = s.checkFinite(stored, after)
	}
	return after, result, err
}

// reconcile determines the new instance if a handler that writes has returned another message of its instance's type.
// given is the message that the handler was given, with any changes that it has made.
func (s *Concern) reconcile(c *Command, stored *rkcyv1.Instance, given, result proto.Message) (after, _ proto.Message, _ error) {
	if codec.Size(result) == 0 || result.ProtoReflect().Descriptor() != given.ProtoReflect().Descriptor() {
		return given, result, nil
	}
	before, _ := s.decode(stored, "") // cannot fail: given was decoded from it
	name, modified := s.Definition.Name, !codec.Equal(given, before)
	switch isCopy := s.Definition.KeyOf(result) == s.Definition.KeyOf(before); {
	case !isCopy && !modified:
		return nil, nil, txn.Errorf(errcode.Internal,
			"the handler of %s changed nothing, and returned a %s without the key of its instance, "+
				"which cannot be stored; keep the key, or modify the instance", c.Name, name)
	case !isCopy: // the result is only a response
	case !modified:
		after = codec.Clone(result) // the handler may share the message, or parts of it
		return after, after, nil
	case !codec.Equal(result, given) && !codec.Equal(result, before):
		return nil, nil, txn.Errorf(errcode.Internal,
			"the handler of %s modified its %s, but returned a copy with other changes; "+
				"make all changes to one of them, and return that", c.Name, name)
	}
	return given, result, nil
}

// lend passes a copy of an instance to a handler whose changes cannot be stored, and fails if the handler makes any.
func lend(name string, instance proto.Message, handler func(proto.Message) error) error {
	given := codec.Clone(instance)
	if err := handler(given); err != nil {
		return err
	}
	if !codec.Equal(given, instance) {
		return txn.Errorf(errcode.Internal,
			"%s modified an instance that it may only read, so the change would be lost; modify a copy, or use a command that writes", name)
	}
	return nil
}

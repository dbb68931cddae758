package datamodel

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// assignment is the decoded payload of an update.
type assignment struct {
	// paths names the fields to copy from value. Without any, value replaces the whole instance.
	paths []string
	value proto.Message
}

var updateType = codec.TypeOf(func() proto.Message { return &rkcyv1.UpdatePayload{} })

func decodeUpdate(h *wire.Heap, payload []byte) (*rkcyv1.UpdatePayload, error) {
	return decodeAs[*rkcyv1.UpdatePayload](&updateType, h, payload, "payload", txn.CommandUpdate)
}

// assignmentOf decodes the value of an update.
func (s *Concern) assignmentOf(h *wire.Heap, change *rkcyv1.UpdatePayload) (assignment, error) {
	value, err := decodeAs[proto.Message](&s.instances, h, change.GetValue(), "value", txn.CommandUpdate)
	return assignment{paths: change.GetPaths(), value: value}, err
}

// update is the runFunc of the built-in update.
func (s *Concern) update(
	ctx concern.Context, call *modelapi.Call, instance proto.Message, payload []byte,
) (after, result proto.Message, err error) {
	if instance == nil {
		return nil, nil, s.missing(ctx.Key())
	}
	change, err := decodeUpdate(call.Scratch.Heap(), payload)
	if err != nil {
		return nil, nil, err
	}
	a, err := s.assignmentOf(call.Scratch.Heap(), change)
	if err != nil {
		return nil, nil, err
	}
	after, err = s.assign(ctx, call, instance, a)
	return after, after, err
}

// assigning returns the update command c with a payload that has been decoded already. Its instance must exist.
func (s *Concern) assigning(c Command, a assignment) *Command {
	c.run = func(ctx concern.Context, call *modelapi.Call, instance proto.Message, _ []byte) (after, result proto.Message, err error) {
		after, err = s.assign(ctx, call, instance, a)
		return after, after, err
	}
	return &c
}

// assign returns the validated result of updating an instance, which it does not modify.
func (s *Concern) assign(ctx concern.Context, call *modelapi.Call, instance proto.Message, a assignment) (proto.Message, error) {
	after := a.value
	if len(a.paths) > 0 {
		after = codec.CloneIn(call.Scratch.Heap(), instance)
	} else if key := s.Definition.KeyOf(after); key != ctx.Key() {
		return nil, txn.Errorf(errcode.InvalidArgument, "the key of a %s cannot be changed (the update changes %q to %q)",
			s.Definition.Name, ctx.Key(), key)
	}
	for _, path := range a.paths {
		if err := setPath(after, a.value, path); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "update of %s: %w", s.Definition.Name, err).With(errdetail.Field, path)
		}
	}
	if s.Definition.ValidateUpdate != nil {
		validate := func(before proto.Message) error { return s.Definition.ValidateUpdate(ctx, before, after) }
		if err := lend(call.Scratch.Heap(), "ValidateUpdate", s.forValidation(instance, after), validate); err != nil {
			return nil, err
		}
	}
	return after, nil
}

// setPath copies the field at a dotted path from src to dst.
func setPath(dst, src proto.Message, path string) error {
	name, rest, nested := strings.Cut(path, ".")
	md := dst.ProtoReflect().Descriptor()
	fd := md.Fields().ByName(protoreflect.Name(name))
	if fd == nil {
		fd = md.Fields().ByJSONName(name)
	}
	switch {
	case fd == nil:
		return fmt.Errorf("message %s has no field %q", md.FullName(), name)
	case nested && (fd.Kind() != protoreflect.MessageKind || fd.IsList() || fd.IsMap()):
		return fmt.Errorf("field %q is not a message, so it has no field %q", name, rest)
	case nested:
		return setPath(dst.ProtoReflect().Mutable(fd).Message().Interface(), src.ProtoReflect().Get(fd).Message().Interface(), rest)
	}
	codec.CopyField(dst, src, fd) // as in a FieldMask, a path without a value clears its field
	return nil
}

package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// decode unmarshals an instance. It returns nil if the instance does not exist.
func (s *Concern) decode(base *rkcyv1.Instance, key string) (proto.Message, *txn.Error) {
	w := modelapi.Copy{Current: base}
	err := s.open(&w, key)
	return w.Decoded, err
}

// open decodes a working copy, unless an earlier call has left it decoded. Decoded stays nil if the instance does not exist.
func (s *Concern) open(w *modelapi.Copy, key string) *txn.Error {
	if w.Decoded != nil || w.Current.GetVersion() == 0 {
		return nil
	}
	m, value := s.Definition.New(), w.Current.GetValue()
	allKnown, err := codec.UnmarshalStored(value, m)
	if err != nil {
		return txn.Errorf(errcode.DataLoss, "the stored %s %q cannot be decoded: %w", s.Definition.Name, key, err)
	}
	w.Decoded = m
	if allKnown {
		w.WithoutUnknown = value
	}
	return nil
}

// encode validates the instance that a call is to store, and returns its encoding, or nil if instance is nil. unknown
// reports whether it has unknown fields.
func (s *Concern) encode(call *modelapi.Call, instance proto.Message) (value []byte, unknown bool, _ error) {
	if instance == nil {
		return nil, false, nil
	}
	name, key, limit := s.Definition.Name, call.Step.GetKey(), call.Limits.Instance
	if k := s.Definition.KeyOf(instance); k != key {
		return nil, false, txn.Errorf(errcode.Internal, "a handler changed the key of %s %q to %q", name, key, k)
	}
	value, report, err := call.Arena.Encode(instance)
	switch {
	case err != nil:
		return nil, false, txn.Errorf(errcode.Internal, "%s %q cannot be serialized: %w", name, key, err)
	case len(value) > limit:
		return nil, false, txnstate.ErrTooLarge(name, len(value), limit)
	}
	err = report.CheckText()
	// A stored instance may hold an Any whose type only a newer release has. A compensation or a repair must still be able
	// to write it back.
	if err == nil && !txnstate.Undoing(call.Visit) && !isRepair(call.Visit, call.Step) {
		err = report.CheckJSON(instance, value)
	}
	if err != nil {
		return nil, false, txn.Errorf(errcode.InvalidArgument, "%s %q: %w", name, key, err)
	}
	if !report.Unknown() {
		call.Instance.WithoutUnknown = value
	}
	return value, report.Unknown() && hasUnknown(instance), nil
}

package datamodel

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkFinite refuses a new NaN or infinity in a numeric column, which would spoil every sum over it. An instance that
// has one already may keep it, so that its other fields can still change.
func (s *Concern) checkFinite(stored *rkcyv1.Instance, after proto.Message) error {
	for i := range s.numerics {
		n := &s.numerics[i]
		text, _ := n.Text(after)
		if !n.NotFinite(text) {
			continue
		}
		if before, _ := s.decode(stored, ""); before != nil && before.ProtoReflect().Get(n.Field).String() == text {
			continue
		}
		return txn.Errorf(errcode.InvalidArgument, "field %s must be a finite number, such as 12.50", n.Field.Name()).
			With(errdetail.Field, string(n.Field.Name()))
	}
	return nil
}

// forValidation returns the previous state that the validator of an update or a delete sees. after is nil for a delete.
// A number that is not finite, and that the command removes, appears as 0. The validator's decimal getter would panic on
// it, and nobody could repair the instance.
func (s *Concern) forValidation(before, after proto.Message) proto.Message {
	for i := range s.numerics {
		n := &s.numerics[i]
		text, _ := n.Text(before)
		if !n.NotFinite(text) {
			continue
		}
		isArrayOrKey := strings.HasPrefix(text, "{") || text == s.Definition.KeyOf(before)
		removed := after == nil || after.ProtoReflect().Get(n.Field).String() != text
		if removed && !isArrayOrKey {
			before = codec.Clone(before)
			before.ProtoReflect().Set(n.Field, protoreflect.ValueOfString("0"))
		}
	}
	return before
}

// Package enginetest provides a Concern for tests of the engine and of the packages that drive it.
package enginetest

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// List is the instance type of the test Concern. It reuses UpdatePayload, which happens to have
// suitable fields: Value holds the key, and Paths holds the list's elements.
type List = rkcyv1.UpdatePayload

// NewList returns an empty List.
func NewList() proto.Message { return &List{} }

// ListDefinition returns a Concern whose instances are lists. It has four commands: Append appends
// the id of its transaction, Look reads the list, Refuse fails with FAILED_PRECONDITION, and Panic
// panics.
func ListDefinition(name string) rkcyimpl.Concern {
	own := func(name string, readOnly bool, run func(ctx concern.Context, l, payload *List) (proto.Message, error)) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, ReadOnly: readOnly, NewPayload: NewList, NewResult: NewList,
			Run: func(ctx concern.Context, instance, payload proto.Message) (proto.Message, error) {
				return run(ctx, instance.(*List), payload.(*List))
			},
		}
	}
	return rkcyimpl.Concern{
		Name: name, New: NewList, KeyOf: func(m proto.Message) string { return string(m.(*List).GetValue()) },
		Commands: []rkcyimpl.Command{
			own("Append", false, func(ctx concern.Context, l, payload *List) (proto.Message, error) {
				l.Paths = append(l.Paths, ctx.TxnID().String())
				return Appended(l, payload)
			}),
			own("Refuse", false, func(concern.Context, *List, *List) (proto.Message, error) {
				return nil, txn.Errorf(errcode.FailedPrecondition, "refused on purpose")
			}),
			own("Panic", false, func(concern.Context, *List, *List) (proto.Message, error) { panic("on purpose") }),
			own("Look", true, func(_ concern.Context, l, _ *List) (proto.Message, error) {
				return l, nil
			}),
		},
	}
}

// Appended returns the result of Append: the new list and the serialized payload.
func Appended(l, payload *List) (*List, error) {
	raw, err := proto.Marshal(payload)
	return &List{Paths: slices.Clone(l.GetPaths()), Value: raw}, err
}

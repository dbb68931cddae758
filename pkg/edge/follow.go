package edge

import (
	"context"
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Follow yields the result of a function with the option read_only, and then each different result that a change causes.
// ctx must come from a method or a route. Follow subscribes to the function's live query as their caller, so the function
// must be open to that caller, and the visibility rules apply. A slow loop skips to the latest result.
//
// An error of the function, such as errcode.NotFound, does not end the sequence, because a change can turn it into a
// result. Any other error is the last element, such as the one when ctx ends or the edge stops.
func Follow[R proto.Message](ctx context.Context, query txn.TypedStep[R]) iter.Seq2[R, error] {
	return func(yield func(R, error) bool) {
		var none R
		server := ServerFrom(ctx)
		if server == nil {
			yield(none, txn.Errorf(errcode.Internal, "%s cannot be followed: the context is not that of a method or a route", query.Step))
			return
		}
		server.impl().Gateway().Follow(ctx, query.Step, func(result *txn.Result, err error) bool {
			if err != nil {
				return yield(none, err)
			}
			return yield(query.Result(result))
		})
	}
}

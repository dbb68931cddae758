package gateway_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// test/openapiclient runs all failures with Python's client.
func TestTrailersGuideRetryPolicyOfGRPC(t *testing.T) {
	const policy = `{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 5, "initialBackoff": "0.001s",
		"maxBackoff": "0.001s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`
	lost := txn.Errorf(errcode.Unavailable, "lost").With(errdetail.Outcome, errdetail.OutcomeUnknown)
	denied := txn.Errorf(errcode.PermissionDenied, "denied")
	closed := txn.Errorf(errcode.Unavailable, "closed").With(errdetail.NoRetry, "true").With(errdetail.TxnID, "1")
	kept := txn.Errorf(errcode.FailedPrecondition, "kept").With(errdetail.Outcome, errdetail.OutcomeKept).With(errdetail.TxnID, "1")
	for _, c := range []struct {
		attempts []error
		outcome  []string
		keyless  bool
	}{
		{attempts: []error{denied}, outcome: []string{"rejected"}},
		{attempts: []error{lost, denied}},
		{attempts: []error{lost, closed}, outcome: []string{"recorded"}},
		{attempts: []error{lost, kept}},          // a method cannot claim a commit
		{attempts: []error{lost}, keyless: true}, // a second attempt could double the effect
	} {
		var attempts atomic.Int32
		h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
			if attempts.Load() > 0 {
				<-h.ended // make room for this attempt's error
			}
			_ = grpc.SetHeader(ctx, metadata.Pairs("some", "header"))
			return c.attempts[min(int(attempts.Add(1)), len(c.attempts))-1]
		})
		conn, err := grpc.NewClient(h.conn.Target(),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultServiceConfig(policy))
		if err != nil {
			t.Fatal(err)
		}
		var trailer metadata.MD
		text := &wrapperspb.StringValue{}
		ctx := t.Context()
		if !c.keyless {
			ctx = metadata.AppendToOutgoingContext(ctx, edge.IdempotencyKey, "k")
		}
		err = conn.Invoke(ctx, "/lab.edge.v1.Lab/Echo", text, text, grpc.Trailer(&trailer))
		if int(attempts.Load()) != len(c.attempts) || !slices.Equal(trailer.Get(edge.OutcomeKey), c.outcome) {
			t.Errorf("%v: %d attempts have ended with %v and the trailer %v", c.attempts, attempts.Load(), err, trailer)
		}
		_ = conn.Close()
	}
}

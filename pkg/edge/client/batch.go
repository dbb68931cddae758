package client

import (
	"context"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Item is a request of a batch.
type Item struct {
	// Method is its full name, like rpgv1.RpgService_Trade_FullMethodName.
	Method  string
	Request proto.Message
	// Response is where the answer goes. May be nil.
	Response proto.Message
	// IdempotencyKey, where empty, is made.
	IdempotencyKey string
}

// Batch sends requests in one. It returns one error for each, nil where it is done;
// the second result says why the batch as a whole was not. It is no transaction: each
// item has an effect, or none, by itself, and each once, however often the batch is
// sent.
func (c *Client) Batch(ctx context.Context, mode edgev1.BatchRequest_Mode, items ...Item) ([]error, error) {
	in := &edgev1.BatchRequest{Mode: mode}
	for _, i := range items {
		body, err := proto.Marshal(i.Request)
		if err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "%s: %v", i.Method, err)
		}
		e := &edgev1.Envelope{Method: strings.TrimPrefix(i.Method, "/"), Body: body, IdempotencyKey: i.IdempotencyKey}
		if e.IdempotencyKey == "" && hasEffects(i.Method) {
			e.IdempotencyKey = newKey()
		}
		in.Items = append(in.Items, e)
	}
	out, err := edgev1.NewBatchServiceClient(c).Batch(ctx, in)
	if err != nil {
		return nil, err
	}
	if len(out.GetResults()) != len(items) {
		return nil, status.Errorf(codes.Internal, "%d results came for %d items", len(out.GetResults()), len(items))
	}
	faults := make([]error, len(items))
	for i, a := range out.GetResults() {
		if !onlyReads(items[i].Method) {
			c.session.told(a.GetHeaders()[txnIDKey])
		}
		if a.GetError() != nil {
			faults[i] = status.FromProto(a.GetError()).Err()
			continue
		}
		if items[i].Response != nil {
			faults[i] = proto.Unmarshal(a.GetBody(), items[i].Response)
		}
	}
	return faults, nil
}

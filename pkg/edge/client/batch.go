package client

import (
	"context"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Item is one request in a batch.
type Item struct {
	// Method is the full method name, such as rpgv1.RpgService_Trade_FullMethodName.
	Method  string
	Request proto.Message
	// Response, if not nil, receives the response.
	Response proto.Message
	// IdempotencyKey is generated if it is empty and the method has side effects.
	IdempotencyKey string
}

// Batch sends several requests in one call. It returns one error per item, which is nil on success,
// or a single error if the batch as a whole was rejected. A batch is not a transaction: each item
// succeeds or fails independently. An item that may have taken effect has an *UnknownOutcomeError
// with its key. Retrying the batch with those keys does not repeat an item's effect.
func (c *Client) Batch(ctx context.Context, mode edgev1.BatchRequest_Mode, items ...Item) ([]error, error) {
	in, out := &edgev1.BatchRequest{Mode: mode}, &edgev1.BatchResponse{}
	r := &request{method: edgev1.BatchService_Batch_FullMethodName, in: in, out: out, keyed: true}
	for _, i := range items {
		body, err := proto.Marshal(i.Request)
		if err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "%s: %v", i.Method, err)
		}
		e := &edgev1.Envelope{Method: strings.TrimPrefix(i.Method, "/"), Body: body, IdempotencyKey: i.IdempotencyKey}
		if e.IdempotencyKey == "" && hasEffects(i.Method) {
			if e.IdempotencyKey, err = c.NewIdempotencyKey(ctx); err != nil {
				return nil, err
			}
		}
		if !httprule.IsReadOnlyCall(i.Method) {
			r.writes, r.keyed = true, r.keyed && hasEffects(i.Method)
		}
		in.Items = append(in.Items, e)
	}
	err := c.send(ctx, r)
	if err == nil && len(out.GetResults()) != len(items) {
		err, r.inDoubt = status.Errorf(codes.Internal, "received %d results for %d items", len(out.GetResults()), len(items)), r.writes
	}
	if err != nil && !r.inDoubt {
		return nil, err
	}
	errs := make([]error, len(items))
	for i, item := range items {
		errs[i] = err
		if err == nil {
			errs[i] = c.result(item, out.GetResults()[i])
		}
		if errs[i] != nil && !httprule.IsReadOnlyCall(item.Method) && staysInDoubt(r.inDoubt, status.Convert(errs[i])) {
			errs[i] = &UnknownOutcomeError{IdempotencyKey: in.GetItems()[i].GetIdempotencyKey(), Err: errs[i]}
		}
	}
	return errs, nil
}

// result delivers the response to an item, or returns its error.
func (c *Client) result(item Item, a *edgev1.Response) error {
	if !httprule.IsReadOnlyCall(item.Method) {
		c.session.addHeader(a.GetHeaders()[txnIDKey])
	}
	if a.GetError() != nil || item.Response == nil {
		return status.ErrorProto(a.GetError())
	}
	return proto.Unmarshal(a.GetBody(), item.Response)
}

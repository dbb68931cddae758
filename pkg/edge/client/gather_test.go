package client

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// echo is a transport that echoes requests and counts them.
type echo struct {
	mu      sync.Mutex
	batches []int
	single  int
	refuse  error
}

func (e *echo) invoke(ctx context.Context, _ string, in, out proto.Message, _ metadata.MD) (metadata.MD, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	b, ok := in.(*edgev1.BatchRequest)
	if !ok {
		e.single++
		proto.Merge(out, in)
		return nil, nil //nolint:nilnil // no headers
	}
	if e.refuse != nil {
		return nil, e.refuse
	}
	e.batches = append(e.batches, len(b.GetItems()))
	for _, i := range b.GetItems() {
		a := &edgev1.Answer{Outcome: &edgev1.Answer_Body{Body: i.GetBody()}, Headers: map[string]string{"key": i.GetIdempotencyKey()}}
		if i.GetIdempotencyKey() == "13" {
			a.Outcome = &edgev1.Answer_Error{Error: status.New(codes.NotFound, "not that").Proto()}
		}
		out.(*edgev1.BatchResponse).Results = append(out.(*edgev1.BatchResponse).Results, a)
	}
	return nil, ctx.Err()
}

func (e *echo) stream(context.Context, string, proto.Message, func([]byte) error) error { return nil }
func (e *echo) close()                                                                  {}

// Concurrent requests are batched up to the limit, and each receives its own response. If the batch
// is rejected, they are sent individually.
func TestGather(t *testing.T) {
	send := func(g *gatherer, n int) {
		t.Helper()
		var calls sync.WaitGroup
		for i := range n {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				key, out := fmt.Sprint(i), &wrapperspb.StringValue{}
				told, err := g.invoke(ctx, "/a.B/C", wrapperspb.String("value "+key), out, metadata.Pairs(idempotencyKey, key))
				if i == 13 && told != nil {
					if status.Code(err) != codes.NotFound || told.Get("key")[0] != key {
						t.Errorf("%d: %v %v", i, told, err)
					}
					return
				}
				if err != nil || out.GetValue() != "value "+key || told != nil && told.Get("key")[0] != key {
					t.Errorf("%d: %v %v %v", i, out, told, err)
				}
			})
		}
		calls.Wait()
	}
	cfg := Config{Gather: 5 * time.Millisecond, GatherItems: 10}
	e := &echo{}
	g := newGatherer(cfg, e)
	send(g, 100)
	sum := 0
	for _, n := range e.batches {
		if sum += n; n > 10 {
			t.Errorf("a batch has %d items", n)
		}
	}
	if sum != 100 || e.single != 0 || len(e.batches) > 90 {
		t.Errorf("%d items in %d batches, %d alone", sum, len(e.batches), e.single)
	}
	e.refuse = status.Error(codes.ResourceExhausted, "too large")
	send(g, 20)
	if e.single != 20 {
		t.Errorf("%d were sent alone", e.single)
	}
	e.refuse = status.Error(codes.Unavailable, "away")
	if _, err := g.invoke(t.Context(), "/a.B/C", wrapperspb.String("x"), &wrapperspb.StringValue{}, nil); status.Code(err) != codes.Unavailable {
		t.Errorf("away: %v", err)
	}
	g.close()
	if _, err := g.invoke(t.Context(), "/a.B/C", wrapperspb.String("x"), &wrapperspb.StringValue{}, nil); status.Code(err) != codes.Canceled {
		t.Errorf("closed: %v", err)
	}
}

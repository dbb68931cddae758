package query

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A caller that gives up must not read the result of the call that it has joined, which is still being written.
func TestSharedCallerGivesUp(t *testing.T) {
	c := &sharedCall[int]{done: make(chan struct{}), value: 1}
	s := shared[int]{next: c}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if got, err := s.do(ctx, nil); got != 0 || txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("got %d, %v; want 0 and UNAVAILABLE", got, err)
	}
}

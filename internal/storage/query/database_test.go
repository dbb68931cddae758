package query

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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

// emptyTarget is a database that has applied nothing.
type emptyTarget struct{ Target }

func (emptyTarget) Position(context.Context) (storageapi.Position, error) {
	return storageapi.Position{}, nil
}

// At its deadline, a client reports only that, so the cause has to reach it earlier.
func TestAwaitNamesTheLagBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := &sharedCall[positions]{done: make(chan struct{}), value: positions{{Concern: "player"}: 3}}
		close(asked.done)
		d := &Database{Target: emptyTarget{}}
		d.concern("player").positions.next = asked
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		err := d.Await(ctx, "player", nil)
		deadline, _ := ctx.Deadline()
		if err == nil || !strings.Contains(err.Error(), "not yet applied 3") || time.Until(deadline) <= 0 {
			t.Errorf("got %v with %v left, want the lag before the deadline", err, time.Until(deadline))
		}
	})
}

// A query that waited for a misspelled Concern would wait for nothing.
func TestReadRefusesUnknownConcern(t *testing.T) {
	d := &Database{Target: emptyTarget{}, Published: func() (*rkcyv1.PlatformConfig, <-chan struct{}) {
		return &rkcyv1.PlatformConfig{Concerns: []*rkcyv1.ConcernConfig{{Name: "player"}}}, nil
	}}
	err := d.Read(t.Context(), storage.Acknowledged, nil, "player", "Player")
	if txn.CodeOf(err) != errcode.Internal || !strings.Contains(err.Error(), `"Player"`) {
		t.Errorf("got %v", err)
	}
}

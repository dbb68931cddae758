package processor

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A handler that never returns is abandoned twice and then dead-lettered. The transactions around it take
// effect once, and the abandoned handlers have no effect when they return after all.
func TestHungHandlerIsDeadLettered(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	var runs atomic.Int32
	hang := make(chan struct{})
	release := sync.OnceFunc(func() { close(hang) })
	defer release()
	r.external = []concern.Command{{
		Name: "Hang", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
			n := runs.Add(1)
			<-hang
			if instance.(*list).Paths = []string{"late"}; n == 1 {
				panic("late")
			}
			return &list{}, nil
		},
	}}
	cfg := r.config(0)
	cfg.HandlerTimeout = 500 * time.Millisecond
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r.processors.Store(p, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	var running errgroup.Group
	running.Go(func() error { return p.Run(ctx) })
	defer func() {
		cancel()
		if err := running.Wait(); err != nil {
			t.Error(err)
		}
	}()
	const keys, each = 4, 20
	key := func(i int) string { return fmt.Sprint("k", i%keys) }
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, key(k))); err != nil {
			t.Fatal(err)
		}
	}
	run := func(k int, second string) error {
		b := txn.New()
		txn.Add(b, listStep("Append", key(k)))
		txn.Add(b, listStep(second, key(k+1)))
		_, err := r.client.Run(ctx, b)
		return err
	}
	var others errgroup.Group
	for k := range keys {
		others.Go(func() (err error) {
			for i := 0; i < each && err == nil; i++ {
				err = run(k, "Append")
			}
			return err
		})
	}
	if err := run(0, "Hang"); txn.CodeOf(err) != errcode.Internal || !strings.Contains(err.Error(), "timed out in 2 attempts") {
		t.Errorf("got %v, want INTERNAL after 2 attempts", err)
	}
	if err := others.Wait(); err != nil {
		t.Fatal(err)
	}
	await(t, "the dead letter is counted", func() bool { return p.Status().Stats.DeadLetters == 1 })
	if got := p.Status().Blocked; runs.Load() != 2 || got != 2 {
		t.Errorf("the handler ran %d times and %d are blocked, want 2 and 2", runs.Load(), got)
	}
	release()
	await(t, "the abandoned handlers have ended", func() bool { return p.Status().Blocked == 0 })
	for k := range keys {
		if l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, key(k))); err != nil || len(l.GetPaths()) != 2*each {
			t.Errorf("%s has %d appends, want %d: %v", key(k), len(l.GetPaths()), 2*each, err)
		}
	}
}

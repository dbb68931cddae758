package processor

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/watch"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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
	r.external = []rkcyimpl.Command{{
		Name: "Hang", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
			n := runs.Add(1)
			<-hang
			instance.(*list).Paths = []string{"late"}
			if n == 1 {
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
		_, err := txn.Do(ctx, r.client, txnfunc.List(listStep("Append", key(k)).Step, listStep(second, key(k+1)).Step))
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
	testkit.Until(t, "the dead letter is counted", func() bool { return p.Status().Stats.DeadLetters == 1 })
	if got := p.Status().Blocked; runs.Load() != 2 || got != 2 {
		t.Errorf("the handler ran %d times and %d are blocked, want 2 and 2", runs.Load(), got)
	}
	release()
	testkit.Until(t, "the abandoned handlers have ended", func() bool { return p.Status().Blocked == 0 })
	for k := range keys {
		if l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, key(k))); err != nil || len(l.GetPaths()) != 2*each {
			t.Errorf("%s has %d appends, want %d: %v", key(k), len(l.GetPaths()), 2*each, err)
		}
	}
}

// A function that hangs between two calls is named in the log and in its error. It has no effect, even when it
// continues after it was abandoned and makes further calls, one of them deferred.
func TestHungFunctionIsDeadLettered(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	var released atomic.Bool
	defer released.Store(true)
	var deferred atomic.Int32
	endless := txn.NewFunction("test.Endless", func(tx txn.Tx, _ *list) (*list, error) {
		if _, err := txn.Call(tx, listStep("Append", "a")).Get(); err != nil {
			return nil, err
		}
		defer func() {
			if _, err := txn.Call(tx, listStep("Append", "b")).Get(); err == nil {
				t.Error("an abandoned function has made a call")
			}
			deferred.Add(1)
		}()
		for !released.Load() {
			time.Sleep(time.Millisecond)
		}
		return txn.Call(tx, listStep("Append", "a")).Get()
	})
	r.functions[endless.Name] = &endless
	var log lockedBuffer
	p, _ := r.startWith(func(c *Config) {
		c.HandlerTimeout, c.Logger = 500*time.Millisecond, slog.New(slog.NewTextHandler(&log, nil))
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := r.client.Run(ctx, listSteps(txn.CommandCreate, "a", "b")); err != nil {
		t.Fatal(err)
	}
	_, err := txn.Do(ctx, r.client, txn.Invoke[*list](endless, &list{}))
	if e := txn.AsError(err); txn.CodeOf(err) != errcode.Internal || e.Details[errdetail.Function] != endless.Name ||
		!strings.Contains(e.Message, "function test.Endless") {
		t.Fatalf("got %v, want INTERNAL with the name of the function", err)
	}
	if !slices.ContainsFunc(slices.Collect(strings.Lines(log.String())), func(line string) bool {
		return strings.Contains(line, "abandoning") && strings.Contains(line, "function=test.Endless") &&
			!strings.Contains(line, "concern=")
	}) {
		t.Errorf("the log does not name the function:\n%s", log.String())
	}
	testkit.Until(t, "the dead letter is counted", func() bool { return p.Status().Stats.DeadLetters == 1 })
	released.Store(true)
	testkit.Until(t, "the abandoned functions have ended", func() bool { return p.Status().Blocked == 0 && deferred.Load() == 2 })
	res, err := r.client.Run(ctx, listSteps("Append", "a", "b"))
	if err != nil {
		t.Fatal(err)
	}
	if lists, err := listsOf(res); err != nil || len(lists[0].GetPaths()) != 1 || len(lists[1].GetPaths()) != 1 {
		t.Errorf("got %v, %v; want only the last append in each list", lists, err)
	}
}

func TestStallNamesBlockedFunction(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	p, _ := r.startWith(func(*Config) {})
	if _, err := txn.Do(t.Context(), r.client, listStep(txn.CommandCreate, "a")); err != nil {
		t.Fatal(err)
	}
	// Mark a function as slow directly, because the watchdog would do so only after slowHandlerAfter.
	p.mu.Lock()
	w := &worker{p: p, member: p.workers[0].member}
	p.mu.Unlock()
	endless := &rkcyv1.Step{Function: "test.Endless"}
	w.watchdog.late = handlerOf(watch.Code{Step: endless, Sequence: w.watchdog.gauge.Begin(nil, endless)})
	if got := w.currentStalls(time.Now()); len(got) != 1 || got[0].Kind != health.HandlerBlocked ||
		!strings.Contains(got[0].Cause, "blocked in function test.Endless (") {
		t.Errorf("got %+v", got)
	}
}

// A function that keeps making calls is timed as a whole, and is stopped without abandoning the worker's engine. One that
// ends the worker's goroutine, itself or in a handler, does not stop the processor.
func TestRunawayFunctionFailsAlone(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	command := func(name string, run func()) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
				run()
				return instance, nil
			},
		}
	}
	r.external = []rkcyimpl.Command{command("Slow", func() { time.Sleep(20 * time.Millisecond) }), command("Exit", runtime.Goexit)}
	f := txn.NewFunction("test.Runaway", func(tx txn.Tx, in *list) (*list, error) {
		if _, err := txn.Call(tx, listStep("Append", "a")).Get(); err != nil {
			return nil, err
		}
		if len(in.GetPaths()) == 0 {
			runtime.Goexit()
		}
		for range 16_000 {
			txn.Call(tx, listStep(in.GetPaths()[0], "a"))
		}
		return in, nil
	})
	r.functions[f.Name] = &f
	var log lockedBuffer
	p, _ := r.startWith(func(c *Config) { c.HandlerTimeout, c.Logger = time.Second, slog.New(slog.NewTextHandler(&log, nil)) })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := r.client.Run(ctx, listSteps(txn.CommandCreate, "a")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		commands []string
		want     string
	}{{[]string{"Slow"}, "ran for longer than"}, {[]string{"Exit"}, "in 2 attempts"}, {nil, "in 2 attempts"}} {
		_, err := txn.Do(ctx, r.client, txn.Invoke[*list](f, &list{Paths: c.commands}))
		if txn.CodeOf(err) != errcode.Internal || !strings.Contains(err.Error(), c.want) {
			t.Fatalf("%v: got %v, want INTERNAL with %q", c.commands, err, c.want)
		}
	}
	if l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, "a")); err != nil || len(l.GetPaths()) > 0 {
		t.Errorf("got %v, %v; want no effect", l, err)
	}
	testkit.Until(t, "nothing is blocked", func() bool { return p.Status().Blocked == 0 })
	if text := log.String(); !strings.Contains(text, "is blocked") ||
		strings.Count(text, "abandoning") != strings.Count(text, "runtime.Goexit") {
		t.Errorf("want a report of the slow function, and an abandoned engine only after Goexit:\n%s", text)
	}
}

package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// lethal runs a handler that exits its process, and restarts the process each time, as a supervisor
// would. After a few crashes the transaction must be dead-lettered, and the load must continue
// without loss.
func lethal(t *testing.T) {
	a := shared(t)
	front := a.launch("edge", edger)
	a.launch("storage", storer)
	victim := a.launch("processor-0", processor).await()
	l := startLoad(t, front)
	l.succeed(30)
	// The first step takes a lock. The second step, which crashes the process, then visits another
	// partition of the same worker.
	in, err := json.Marshal([]step{
		{Concern: counter, Key: key(0), Command: commandLook}, {Concern: left, Key: key(1), Command: commandExit},
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	response := make(chan error, 1)
	conn := front.connect()
	go func() { response <- conn.Invoke(ctx, method, wrapperspb.Bytes(in), &wrapperspb.BytesValue{}) }()
	deaths := 0
	for waiting := true; waiting; {
		select {
		case <-victim.done:
			deaths++
			victim = a.launch(fmt.Sprint("processor-", deaths), processor)
		case err = <-response:
			waiting = false
		}
	}
	// Two crashes start the recording, and then each visit has two attempts. Depending on lock
	// contention, the handler runs in the first or second visit, in either of the two partitions.
	// The engine's TestLethalFunctionIsDeadLettered checks the exact count for one visit.
	if status.Code(err) != codes.Internal || !strings.Contains(err.Error(), "crashed its process") || deaths < 4 || deaths > 10 {
		t.Fatalf("got %v after %d deaths, want INTERNAL after 4 to 10", err, deaths)
	}
	t.Logf("dead-lettered after %d deaths", deaths)
	l.succeed(30)
	l.stop()
	l.verify(a, 60, front)
}

// fatalRequest sends a request whose function ends its process to a node that has all roles, so the edge dies with the
// processor. The node is restarted each time, and the client retries with the same key. After a few crashes the request
// must be a dead letter, and the node must serve again. Another edge must survive the same request.
func fatalRequest(t *testing.T) {
	a := shared(t)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	send := func(to *process) error {
		keyed := metadata.AppendToOutgoingContext(ctx, edge.IdempotencyKey, "fatal")
		return to.connect().Invoke(keyed, "/"+serviceName+"/Transfer", toJSON(transfer{Fatal: true}), &wrapperspb.BytesValue{})
	}
	var victim *process
	var err error
	deaths := -1
	for status.Code(err) != codes.Internal {
		deaths++
		if deaths > 10 || ctx.Err() != nil {
			t.Fatalf("got %v after %d deaths, want INTERNAL after at most 10", err, deaths)
		}
		victim = a.launch(fmt.Sprint("node-", deaths), node.Roles{Edge: true, Processor: true, Storage: true})
		select {
		case <-victim.served:
		case <-victim.done: // the request is in the log already
			continue
		}
		select {
		case <-time.After(10 * time.Second): // the client backs off until the new owner is stable
		case <-victim.done:
			continue
		}
		for alive := true; alive && status.Code(err) != codes.Internal && ctx.Err() == nil; {
			err = send(victim)
			select {
			case <-victim.done:
				alive = false
			case <-time.After(100 * time.Millisecond):
			}
		}
	}
	t.Logf("dead-lettered after %d deaths", deaths)
	other := a.launch("edge", edger)
	for _, err := range []error{err, send(other)} {
		if status.Code(err) != codes.Internal || !strings.Contains(err.Error(), "crashed its process") {
			t.Errorf("got %v, want INTERNAL for a crash", err)
		}
	}
	if list, err := a.admin().ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{}); err != nil || len(list.GetDeadLetters()) != 1 {
		t.Errorf("got the dead letters %v and %v, want one", list, err)
	}
	l := startLoad(t, victim, other)
	l.succeed(30)
	l.stop()
	l.verify(a, 30, victim, other)
}

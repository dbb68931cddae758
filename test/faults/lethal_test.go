package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// lethal runs a handler that exits its process, and restarts the process each time, as a supervisor
// would. After a few crashes the transaction must be dead-lettered, and the load must continue
// without loss.
func lethal(t *testing.T) {
	a := shared(t)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	victim := a.launch("processor-0", processor).await()
	l := startLoad(t, edge)
	l.succeed(30)
	// The first step takes a lock. The second step, which crashes the process, then visits another
	// partition of the same worker.
	in, err := json.Marshal([]step{{Concern: counter, Key: key(0), Command: commandLook}, {Concern: left, Key: key(1), Command: commandExit}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	response := make(chan error, 1)
	conn := edge.connect()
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
	l.verify(a, 60, edge)
}

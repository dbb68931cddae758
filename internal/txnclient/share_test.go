package txnclient

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Functions on one instance leave a quarter of the client's capacity to others, even if no response ever arrives.
func TestFunctionsOnOneInstanceCannotFillClient(t *testing.T) {
	write := func(key string) txn.Step {
		return txn.Step{Concern: "thing", Key: key, Command: "Do", Access: rkcyv1.Access_ACCESS_WRITE}
	}
	for name, trade := range map[string]func(a, b string) txn.Step{
		"request": func(a, b string) txn.Step {
			in, _ := structpb.NewStruct(map[string]any{"sides": []any{map[string]any{"id": a}, map[string]any{"id": b}}, "note": ""})
			return txn.Step{Function: "test.F", Payload: in}
		},
		"partition key": func(a, _ string) txn.Step { return txn.Step{Function: "test.F", PartitionKey: a} },
		"list":          func(a, b string) txn.Step { return function.List(write(a), write(b)).Step },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, log := newTestClient(t, func(cfg *Config) { cfg.Capacity = 64 })
				defer c.Close()
				// start returns the error with which the client refuses s, or nil if s is in flight.
				start := func(s txn.Step) error {
					ended := make(chan error, 1)
					go func() { _, err := c.Run(t.Context(), s); ended <- err }()
					synctest.Wait()
					if len(ended) > 0 {
						return <-ended
					}
					return nil
				}
				var err error
				for i := range 200 {
					err = start(trade("k", strconv.Itoa(i)))
				}
				if n := c.InFlight(); n != 48 || txn.CodeOf(err) != errcode.ResourceExhausted ||
					!strings.Contains(err.Error(), "same value") {
					t.Fatalf("%d trades are in flight, want 48; the last one got %v", n, err)
				}
				if err := start(write("k")); txn.CodeOf(err) != errcode.ResourceExhausted {
					t.Errorf("a command on the hot instance got %v", err)
				}
				for i := range 16 {
					if err := start(trade("a"+strconv.Itoa(i), "b"+strconv.Itoa(i))); err != nil {
						t.Errorf("a trade on other instances got %v", err)
					}
				}
				for i, v := range log.sent {
					if busy := v.GetTxn().GetReplyTo().GetBusy(); busy != (i >= 32) {
						t.Errorf("with %d transactions in flight, busy is %v", i, busy)
					}
				}
				c.Close()
				synctest.Wait()
				if len(c.writers) > 0 {
					t.Errorf("%v are still counted", c.writers)
				}
			})
		})
	}
}

package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// reconnectFor is how long after the last event a watch keeps trying to reconnect.
	reconnectFor = 30 * time.Second
	// reconnectPause is the delay between attempts.
	reconnectPause = 500 * time.Millisecond
)

func newEdgeWatch(app node.Application) *cobra.Command {
	in := &edgev1.WatchRequest{}
	cmd := &cobra.Command{
		Use:   "watch TXN",
		Short: "Follow a transaction's steps live, and show its outcome",
		Long: `Follow a transaction's steps live, and show its outcome.

The output starts at the beginning of the transaction. If the transaction has already
ended, its outcome is shown immediately; outcomes are kept for an hour. If the connection
breaks, the command reconnects, trying each address in --edge, and resumes after the last
event that it received.

With --json, each event is printed as a JSON object on its own line.

The exit code is 0 if the transaction was committed, ` + fmt.Sprint(edgecmd.ExitRefused) + ` if it was not.`,
		Example: fmt.Sprintf("  %[1]s edge watch 0199f3a0-5c1e-7c44-9d7e-3f2d5b6a7c8d\n  %[1]s edge watch TXN --json --results", app.Name),
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usagef("%s takes one transaction id; see %s --help", cmd.CommandPath(), cmd.CommandPath())
			}
			id, err := txn.ParseID(args[0])
			if err != nil {
				return usagef("%w", err)
			}
			in.TxnId = id.String()
			return edgecmd.Ask(cmd, edgeConfig(app), func(ctx context.Context, conn grpc.ClientConnInterface, asked edgecmd.Asked) error {
				if cmd.Flags().Changed("timeout") {
					var cancel context.CancelFunc
					ctx, cancel = asked.Within(ctx)
					defer cancel()
				}
				show := func(e *edgev1.TransactionEvent) error { return jsonLine(cmd.OutOrStdout(), e) }
				if !asked.JSON {
					show = newBoard(cmd.OutOrStdout()).show
				}
				return watchTransaction(ctx, edgev1.NewPushServiceClient(conn), in, asked, show)
			})
		},
	}
	cmd.Flags().Uint64Var(&in.After, "after", 0, "show only the events after this position, to resume an earlier watch; --json prints each event's position")
	cmd.Flags().BoolVar(&in.Results, "results", false, "also show the result of each step, and the response")
	return cmd
}

// watchTransaction shows events until the transaction ends, reconnecting if the edge becomes
// unavailable.
func watchTransaction(ctx context.Context, c edgev1.PushServiceClient, in *edgev1.WatchRequest, asked edgecmd.Asked, show func(*edgev1.TransactionEvent) error) error {
	var last *edgev1.TransactionEvent
	lastEventTime, began := time.Now(), false
	for {
		err := receive(ctx, func(ctx context.Context) (grpc.ServerStreamingClient[edgev1.TransactionEvent], error) {
			return c.Watch(ctx, in)
		},
			func(e *edgev1.TransactionEvent) error {
				lastEventTime, began = time.Now(), true
				if e.GetKind() == edgev1.TransactionEvent_HEARTBEAT {
					return nil
				}
				last, in.After = e, e.GetPosition()
				return show(e)
			})
		switch {
		case err == nil && last.GetKind() == edgev1.TransactionEvent_ABORTED:
			return asked.Error(gateway.StatusOf(protocol.ErrorFromProto(last.GetError())).Err())
		case err == nil:
			return nil
		case !began || status.Code(err) != codes.Unavailable || time.Since(lastEventTime) > reconnectFor:
			if _, own := errors.AsType[*outputError](err); own {
				return err
			}
			return asked.Error(err)
		}
		select {
		case <-ctx.Done():
			return asked.Error(err)
		case <-time.After(reconnectPause):
		}
	}
}

// outputError marks a failure to write the output, as opposed to an error from the edge.
type outputError struct{ error }

// receive opens a stream and passes each message to the take callback until the stream ends.
func receive[E any](ctx context.Context, open func(context.Context) (grpc.ServerStreamingClient[E], error), take func(*E) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := open(ctx)
	if err != nil {
		return err
	}
	for {
		e, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := take(e); err != nil {
			return &outputError{err}
		}
	}
}

// jsonLine writes a message as one line.
func jsonLine(out io.Writer, m proto.Message) error {
	raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return err
	}
	return terminal.WriteJSON(out, json.RawMessage(raw)) // normalizes protojson's random whitespace
}

// terminalWidth returns the width of w in columns, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd())) //nolint:gosec // a file descriptor fits in an int
	if err != nil {
		return 0
	}
	return width
}

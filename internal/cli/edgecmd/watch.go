package edgecmd

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// watchList prints the updates of a live list until the command is interrupted, and resumes if the edge fails.
func watchList(cmd *cobra.Command, addr string, in *edgev1.SubscribeListRequest, opts *options, cfg Config) error {
	for _, name := range []string{"page-token", "consistency"} {
		if cmd.Flags().Changed(name) {
			return usagef("--%s does not apply to a live list; remove it or --watch", name)
		}
	}
	var shown []*edgev1.ListRow
	return watch(cmd, addr, opts, cfg, func(ctx context.Context, conn *client.Client, updated func(error) error) error {
		return conn.SubscribeList(ctx, in, func(rows []*edgev1.ListRow) error {
			update := difference(shown, rows)
			shown = rows
			return updated(showUpdate(cmd.OutOrStdout(), update, len(rows), opts))
		})
	})
}

// watchQuery is like watchList for the responses of a method. An error of the method is printed too, and does not end the command.
func watchQuery(cmd *cobra.Command, addr, method string, in proto.Message, opts *options, cfg Config) error {
	for _, name := range []string{"idempotency-key", "if-match", "if-none-match", "async", "wait", "show-etag"} {
		if cmd.Flags().Changed(name) {
			return usagef("--%s does not apply to a live query; remove it or --watch", name)
		}
	}
	out := cmd.OutOrStdout()
	return watch(cmd, addr, opts, cfg, func(ctx context.Context, conn *client.Client, updated func(error) error) error {
		return client.SubscribeQuery(ctx, conn, method, in, func(response proto.Message, failure error) error {
			return updated(showOutcome(out, response, failure, opts))
		})
	})
}

// showOutcome prints a response or an error of a live query. With --json, each is an object on its own line.
func showOutcome(out io.Writer, response proto.Message, failure error, opts *options) error {
	st := status.Convert(failure)
	switch {
	case opts.json:
		name := "response"
		if failure != nil {
			name, response = "error", st.Proto()
		}
		raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(response)
		if err != nil {
			return err
		}
		return terminal.WriteJSON(out, map[string]json.RawMessage{name: raw})
	case failure != nil:
		_, err := terminal.Fprintf(out, "error: %s: %s\n---\n", code.Code(st.Code()), st.Message())
		return err
	}
	if err := WriteText(out, response); err != nil {
		return err
	}
	_, err := io.WriteString(out, "---\n")
	return err
}

// watch runs a subscription until the command is interrupted. subscribe passes the error from printing each update through updated.
func watch(
	cmd *cobra.Command, addr string, opts *options, cfg Config,
	subscribe func(ctx context.Context, conn *client.Client, updated func(error) error) error,
) error {
	conn, err := newClient(addr, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx := client.WithStaleHandler(cmd.Context(), func(cause error) {
		if cause != nil {
			WarnOfRetry(cmd, callError(cause, addr, opts, cfg))
		}
	})
	if cmd.Flags().Changed("timeout") {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, opts.timeout)
		defer cancel()
	}
	var showErr error
	err = subscribe(ctx, conn, func(err error) error {
		showErr = err
		return err
	})
	interrupted := cmd.Context().Err() != nil // the normal way to end the command
	if err == nil || showErr != nil || interrupted {
		return showErr
	}
	return callError(err, addr, opts, cfg)
}

// WarnOfRetry tells the user that a command with --watch has failed, but keeps trying.
func WarnOfRetry(cmd *cobra.Command, cause error) {
	for line := range strings.SplitSeq(cause.Error()+"\ntrying again; press Ctrl-C to stop", "\n") {
		_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "%s\n", line)
	}
}

// difference returns the update that turns one state of a list into the next.
func difference(before, after []*edgev1.ListRow) *edgev1.ListEvent {
	positions := map[string]string{}
	for _, r := range before {
		positions[r.GetKey()] = r.GetPosition()
	}
	update := &edgev1.ListEvent{}
	for _, r := range after {
		if position, known := positions[r.GetKey()]; !known || position != r.GetPosition() {
			update.Rows = append(update.Rows, r)
		}
		delete(positions, r.GetKey())
	}
	update.Removed = slices.Sorted(maps.Keys(positions))
	return update
}

// showUpdate prints an update, after which the list has the given number of rows.
func showUpdate(out io.Writer, update *edgev1.ListEvent, rows int, opts *options) error {
	if opts.json {
		raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(update)
		if err != nil {
			return err
		}
		return terminal.WriteJSON(out, json.RawMessage(raw))
	}
	for _, key := range update.GetRemoved() {
		if _, err := terminal.Fprintf(out, "removed %s\n", key); err != nil {
			return err
		}
	}
	for _, r := range update.GetRows() {
		m, err := r.GetInstance().UnmarshalNew()
		if err != nil {
			return err
		}
		if _, err := terminal.Fprintf(out, "%d. %s\n", r.GetIndex()+1, r.GetKey()); err != nil {
			return err
		}
		var b strings.Builder
		textMessage(&b, m.ProtoReflect(), "  ")
		if _, err := io.WriteString(out, b.String()); err != nil {
			return err
		}
	}
	_, err := terminal.Fprintf(out, "rows: %d\n", rows)
	return err
}

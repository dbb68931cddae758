package edgecmd

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/edge/listcopy"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// resumeFor is how long a live list keeps trying to reconnect.
	resumeFor = 30 * time.Second
	// resumePause is the delay between attempts.
	resumePause = 500 * time.Millisecond
)

// watchList prints the updates of a live list until the command is interrupted, and resumes if the edge fails.
func watchList(cmd *cobra.Command, addr string, in *edgev1.SubscribeListRequest, opts *options, cfg Config) error {
	for _, name := range []string{"page-token", "consistency"} {
		if cmd.Flags().Changed(name) {
			return usagef("--%s does not apply to a live list; remove it or --watch", name)
		}
	}
	conn, err := dial(addr, cfg)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	ctx := cmd.Context()
	if cmd.Flags().Changed("timeout") {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, opts.timeout)
		defer cancel()
	}
	var list listcopy.List
	var lost time.Time // when the last stream that had events ended
	for {
		received, err := receiveList(ctx, edgev1.NewPushServiceClient(conn), in, &list, func(update *edgev1.ListEvent) error {
			return showUpdate(cmd.OutOrStdout(), update, len(list.Rows), opts)
		})
		if received {
			lost = time.Now()
		}
		switch _, own := errors.AsType[*ExitError](err); {
		case own:
			return err
		case cmd.Context().Err() != nil:
			return nil //nolint:nilerr // an interrupt is the normal way to end the command
		case status.Code(err) != codes.Unavailable || time.Since(lost) > resumeFor:
			return callError(err, addr, opts, cfg)
		}
		_ = supervise.Sleep(ctx, resumePause)
	}
}

// receiveList applies the updates of one stream to list, and passes them to show.
func receiveList(
	ctx context.Context, c edgev1.PushServiceClient, in *edgev1.SubscribeListRequest, list *listcopy.List,
	show func(*edgev1.ListEvent) error,
) (received bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	in.After = list.Resume()
	stream, err := c.SubscribeList(ctx, in)
	if err != nil {
		return false, err
	}
	for ; ; received = true {
		e, err := stream.Recv()
		if err != nil {
			return received, err
		}
		update, err := list.Apply(e)
		if update != nil {
			err = show(update)
		}
		if err != nil {
			return true, &ExitError{Code: ExitOther, Err: err}
		}
	}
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

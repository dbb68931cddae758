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

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// resumeFor is how long a live list keeps trying to reconnect.
	resumeFor = 30 * time.Second
	// resumePause is the delay between attempts.
	resumePause = 500 * time.Millisecond
)

// watchList prints the events of a live list until the command is interrupted, and resumes if the edge fails.
func watchList(cmd *cobra.Command, addr string, in *edgev1.SubscribeListRequest, opts *options, cfg Config) error {
	for _, name := range []string{"order-by", "page-size", "page-token", "consistency"} {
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
	in.After = map[string]string{}
	var lost time.Time // when the last stream that had events ended
	for {
		received, err := receiveList(ctx, edgev1.NewPushServiceClient(conn), in, func(e *edgev1.ListEvent) error { return showListEvent(cmd.OutOrStdout(), e, opts) })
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
		select {
		case <-ctx.Done():
		case <-time.After(resumePause):
		}
	}
}

// receiveList passes the events of one stream to show, and keeps in.After up to date.
func receiveList(ctx context.Context, c edgev1.PushServiceClient, in *edgev1.SubscribeListRequest, show func(*edgev1.ListEvent) error) (received bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.SubscribeList(ctx, in)
	if err != nil {
		return false, err
	}
	for ; ; received = true {
		e, err := stream.Recv()
		switch {
		case err != nil:
			return received, err
		case e.GetKind() == edgev1.ListEvent_HEARTBEAT:
			continue
		case e.GetKind() == edgev1.ListEvent_RESET:
			clear(in.GetAfter())
		case e.GetKind() == edgev1.ListEvent_REMOVED:
			delete(in.GetAfter(), e.GetKey())
		case e.GetPosition() != "":
			in.After[e.GetKey()] = e.GetPosition()
		}
		if err := show(e); err != nil {
			return true, &ExitError{Code: ExitOther, Err: err}
		}
	}
}

func showListEvent(out io.Writer, e *edgev1.ListEvent, opts *options) error {
	if opts.json {
		raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(e)
		if err != nil {
			return err
		}
		return terminal.WriteJSON(out, json.RawMessage(raw))
	}
	title := strings.ToLower(strings.ReplaceAll(e.GetKind().String(), "_", " "))
	if _, err := terminal.Fprintf(out, "%s\n", strings.TrimSuffix(title+" "+e.GetKey(), " ")); err != nil || e.GetInstance() == nil {
		return err
	}
	m, err := e.GetInstance().UnmarshalNew()
	if err != nil {
		return err
	}
	var b strings.Builder
	textMessage(&b, m.ProtoReflect(), "  ")
	_, err = io.WriteString(out, b.String())
	return err
}

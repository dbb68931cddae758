package edgecmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// defaultParallel and maxParallel are the default and the highest number of concurrent requests in parallel mode.
const defaultParallel, maxParallel = 16, 500

// maxLineBytes is the maximum length of a line in a request file, in bytes.
const maxLineBytes = 16 << 20

func newBatch(cfg Config, opts *options) *cobra.Command {
	var file, mode, prefix string
	var parallel uint32
	cmd := &cobra.Command{
		Use:   "batch -f FILE --mode ordered|parallel|stop",
		Short: "Send requests from a file",
		Long: fmt.Sprintf(`Send requests from a file that has one JSON request per line:

  {"method": "CreatePlayer", "body": {"player": {"username": "brock01"}}, "request_id": "1", "idempotency_key": "k1"}

"method" names a method of %s, and "body" is its request message.
The other fields are optional. For each request, the command prints one line of
JSON that contains the response body or an error, in the order of the input.

If a run is interrupted, a request without a result may already have taken
effect. It is safe to send the file again if every request has an idempotency
key. Put the keys in the file, or pass the same --key-prefix to both runs.

A batch is not a transaction: each request succeeds or fails independently.
To create many instances, "instance load" is much faster.

The first failed request determines the exit code.`, cfg.Service.FullName()),
		Example: fmt.Sprintf("  %s %s batch -f requests.jsonl --mode ordered", cfg.App, cfg.Use),
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			b := &batch{cfg: cfg, opts: opts, parallel: 1, stop: mode == "stop", out: cmd.OutOrStdout()}
			switch mode {
			case "ordered", "stop":
			case "parallel":
				b.parallel = int(cmp.Or(parallel, defaultParallel))
			default:
				return usagef("--mode: %q is not ordered, parallel or stop", mode)
			}
			switch {
			case len(args) > 0:
				return usagef("%s takes no argument, but got %q", cmd.CommandPath(), args[0])
			case file == "":
				return usagef("-f is required: give a file of requests, or - for standard input")
			case parallel > 1 && mode != "parallel":
				return usagef("--max-parallel requires --mode parallel")
			case parallel > maxParallel:
				return usagef("--max-parallel: %d is not allowed; the limit is %d", parallel, maxParallel)
			case cmd.Flags().Changed("idempotency-key"):
				return usagef("--idempotency-key: not allowed for a batch; set idempotency_key on each line, or use --key-prefix")
			case opts.timeout <= 0:
				return usagef("--timeout: %v is not allowed; it must be more than 0", opts.timeout)
			}
			if err := b.read(file, cmd.InOrStdin()); err != nil {
				return &ExitError{Code: ExitUsage, Err: err}
			}
			b.key(prefix)
			ctx := cmd.Context()
			if ctx == nil {
				ctx = context.Background()
			}
			return b.run(ctx)
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "file with one JSON request per line, or - for standard input")
	cmd.Flags().StringVar(&prefix, "key-prefix", "",
		"if a request has no idempotency key, use PREFIX-N as its key, where N is its line number in the file")
	cmd.Flags().StringVar(&mode, "mode", "ordered", "how to run the requests: ordered (one at a time, in file order), "+
		"parallel (concurrently), or stop (like ordered, but stop at the first failure)")
	cmd.Flags().Uint32Var(&parallel, "max-parallel", 0, "maximum number of concurrent requests with --mode parallel (default 16)")
	return cmd
}

// batch is the state of one run of the batch command.
type batch struct {
	cfg      Config
	opts     *options
	parallel int  // number of concurrent requests
	stop     bool // send nothing after a failure
	out      io.Writer

	items   []*edgev1.Envelope
	methods []protoreflect.MethodDescriptor // method of each item
	lines   []int                           // line number of each item
	failed  int
	first   *status.Status // status of the first failed request
}

// read parses the whole file before anything is sent. The error lists every invalid line.
func (b *batch) read(file string, stdin io.Reader) error {
	in := stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		in = f
	}
	data, err := io.ReadAll(in)
	if err != nil {
		return err
	}
	var failures []error
	lines := bufio.NewScanner(bytes.NewReader(reload.Text(data)))
	lines.Buffer(nil, maxLineBytes)
	n := 0
	for lines.Scan() {
		n++
		line := bytes.TrimSpace(bytes.TrimPrefix(lines.Bytes(), []byte("\uFEFF"))) // each of several joined files may have one
		if len(line) == 0 {
			continue
		}
		if err := b.add(line); err == nil {
			b.lines = append(b.lines, n)
		} else {
			failures = append(failures, fmt.Errorf("line %d: %s", n, terminal.Escape(err.Error())))
		}
	}
	if err := lines.Err(); err != nil {
		failures = append(failures, fmt.Errorf("line %d: %w", n+1, err))
	}
	if len(failures) == 0 && len(b.items) == 0 {
		failures = append(failures, errors.New("there are no requests in the file"))
	}
	return errors.Join(failures...)
}

// add parses a line and appends it as an item, with a protobuf body and a fully qualified method
// name.
func (b *batch) add(line []byte) error {
	e, err := frame.EnvelopeFromJSON(line)
	if err != nil {
		return err
	}
	service, name, full := strings.Cut(strings.TrimPrefix(e.GetMethod(), "/"), "/")
	if !full {
		service, name = string(b.cfg.Service.FullName()), service
	}
	m := b.cfg.Service.Methods().ByName(protoreflect.Name(name))
	if service != string(b.cfg.Service.FullName()) || m == nil || m.IsStreamingClient() || m.IsStreamingServer() {
		var names []string
		for i := range b.cfg.Service.Methods().Len() {
			names = append(names, string(b.cfg.Service.Methods().Get(i).Name()))
		}
		return fmt.Errorf("%q is not a method of %s%s", e.GetMethod(), b.cfg.Service.FullName(), suggest.Hint(name, names))
	}
	request := dynamicpb.NewMessage(m.Input())
	if len(e.GetBody()) > 0 {
		if _, err := jsonfield.Unmarshal(e.GetBody(), request, httprule.IgnoresUnknown(m)); err != nil {
			// protojson randomly uses non-breaking spaces in its errors.
			return fmt.Errorf("body: %s", strings.TrimPrefix(strings.ReplaceAll(err.Error(), "\u00a0", " "), "proto: "))
		}
		if err := jsonfield.CheckNumbers(e.GetBody(), m.Input()); err != nil {
			return fmt.Errorf("body: %w", err)
		}
		mask := httprule.MaskOf(m)
		mask.Resolve(request)
		mask.Fill(request, e.GetBody())
	}
	e.Body, err = proto.Marshal(request)
	if err != nil {
		return fmt.Errorf("body: %w", err)
	}
	e.Method = "/" + service + "/" + name
	b.items, b.methods = append(b.items, e), append(b.methods, m)
	return nil
}

// key assigns an idempotency key to each request that lacks one. The key is "PREFIX-N", where N is
// the request's line number. It does nothing if prefix is empty.
func (b *batch) key(prefix string) {
	if prefix == "" {
		return
	}
	for i, item := range b.items {
		if item.GetIdempotencyKey() == "" {
			item.IdempotencyKey = fmt.Sprintf("%s-%d", prefix, b.lines[i])
		}
	}
}

// run sends the items, and prints their results in order.
func (b *batch) run(ctx context.Context) error {
	addr, err := address(b.cfg, b.opts)
	if err != nil {
		return err
	}
	conn, err := newClient(addr, b.cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var window []chan result // of the items from i on that have been sent
	for i := range b.items {
		if b.first != nil && b.stop {
			if err := b.skip(i); err != nil {
				return &ExitError{Code: ExitOther, Err: err}
			}
			break
		}
		for next := i + len(window); len(window) < b.parallel && next < len(b.items); next++ {
			done := make(chan result, 1)
			window = append(window, done)
			running.Go(func() { done <- b.call(ctx, conn, next) })
		}
		r := <-window[0]
		window = window[1:]
		if r.concernsAll() {
			return callError(r.err, addr, b.opts, b.cfg)
		}
		if err := b.show(i, r); err != nil {
			return &ExitError{Code: ExitOther, Err: err}
		}
	}
	if b.first != nil {
		return &ExitError{Code: exitCode(b.first), Err: fmt.Errorf("%d of %d requests failed", b.failed, len(b.items))}
	}
	return nil
}

// result is the response to an item, or its error.
type result struct {
	response proto.Message
	header   metadata.MD
	err      error
}

// concernsAll reports whether the error lies with the connection or the credentials. The run then ends without a result
// for the item.
func (r result) concernsAll() bool {
	st := status.Convert(r.err)
	if outcome.IsFinal(st) {
		return false
	}
	info := outcome.Info(st)
	return st.Code() == codes.Unauthenticated || info.GetReason() == errreason.NoResponse ||
		r.err != nil && info == nil && st.Code() != codes.ResourceExhausted
}

// call sends an item. It waits out the edge's limits, which a long file is likely to reach.
func (b *batch) call(ctx context.Context, conn grpc.ClientConnInterface, i int) (r result) {
	e := b.items[i]
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(e.GetTimeout().AsDuration(), b.opts.timeout))
	defer cancel()
	md := metadata.New(e.GetHeaders())
	if key := e.GetIdempotencyKey(); key != "" {
		md.Set("idempotency-key", key)
	}
	request := &emptypb.Empty{}
	request.ProtoReflect().SetUnknown(e.GetBody()) // the body is already encoded
	r.response = dynamicpb.NewMessage(b.methods[i].Output())
	for {
		r.err = conn.Invoke(metadata.NewOutgoingContext(ctx, md), e.GetMethod(), request, r.response, grpc.Header(&r.header))
		st := status.Convert(r.err)
		wait, requested := outcome.RetryDelay(st)
		if !requested || st.Code() != codes.ResourceExhausted {
			return r
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return r
		}
	}
}

// skip prints a "not sent" error for the item at the given index and for all later items.
func (b *batch) skip(from int) error {
	st, err := status.New(codes.Aborted, "not sent because an earlier request failed; nothing was done").
		WithDetails(&errdetails.ErrorInfo{Reason: errreason.NotRun, Domain: errreason.Domain})
	if err != nil {
		return err
	}
	for i := from; i < len(b.items); i++ {
		if err := b.show(i, result{err: st.Err()}); err != nil {
			return err
		}
	}
	return nil
}

// show writes the result of an item as a line of JSON.
func (b *batch) show(i int, r result) error {
	a := &edgev1.Response{RequestId: b.items[i].GetRequestId(), Headers: map[string]string{}}
	for _, name := range []string{"rkcy-txn-id", "idempotent-replayed", "etag", "preference-applied", "location", "traceparent"} {
		if values := r.header.Get(name); len(values) > 0 {
			a.Headers[name] = strings.Join(values, ", ")
		}
	}
	if r.err != nil {
		st := status.Convert(r.err)
		a.Outcome = &edgev1.Response_Error{Error: st.Proto()}
		if !outcome.IsCommitted(st) { // otherwise the write has succeeded, and only its response is missing
			b.failed++
			b.first = cmp.Or(b.first, st)
		}
	} else {
		body, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(r.response)
		if err != nil {
			return fmt.Errorf("result %d: %w", i+1, err)
		}
		a.Outcome = &edgev1.Response_Body{Body: body}
	}
	line, err := frame.JSON.Marshal(a)
	if err != nil {
		return fmt.Errorf("result %d: %w", i+1, err)
	}
	_, err = b.out.Write(append(terminal.JSON(line), '\n'))
	return err
}

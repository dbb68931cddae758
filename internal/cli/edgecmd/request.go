package edgecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// requestOptions are the flags for a request's preconditions and for asynchronous execution.
type requestOptions struct {
	match, none string
	async       bool
	wait        time.Duration
	showTag     bool
}

func (w *requestOptions) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&w.match, "if-match", "", "run the request only if the instance has this version (such as 3) or this "+
		"ETag (as printed by --show-etag); use * to require only that the instance exists")
	f.StringVar(&w.none, "if-none-match", "", "run the request only if the instance does not have this version or ETag; "+
		"use * to require that the instance does not exist")
	f.BoolVar(&w.async, "async", false, "print the transaction id instead of waiting for the result")
	f.DurationVar(&w.wait, "wait", 0, "with --async, wait up to this long for the result, "+
		"and print the transaction id only if the result has not arrived; must be whole seconds")
	f.BoolVar(&w.showTag, "show-etag", false,
		"also print the instance's ETag to standard error; the ETag identifies its version, for use with --if-match")
}

// into validates the flags and adds them to the outgoing metadata of ctx.
func (w *requestOptions) into(ctx context.Context) (context.Context, error) {
	for _, tag := range []struct{ key, value string }{{edge.IfMatchKey, w.match}, {edge.IfNoneMatchKey, w.none}} {
		value := tag.value
		if _, err := strconv.ParseUint(value, 10, 64); err == nil {
			value = `"` + value + `"`
		}
		switch {
		case value == "":
			continue
		case value != "*" && !strings.HasPrefix(value, `"`) && !strings.HasPrefix(value, "W/"):
			return nil, usagef(`--%s: %q is not a version like 3, a tag like "3-5a0c", or *`, tag.key, tag.value)
		}
		ctx = metadata.AppendToOutgoingContext(ctx, tag.key, value)
	}
	switch {
	case w.wait != 0 && !w.async:
		return nil, usagef("--wait needs --async; without it, use --timeout")
	case w.wait < 0 || w.wait%time.Second != 0:
		return nil, usagef("--wait: %v is not allowed; use whole seconds", w.wait)
	case w.async && w.wait > 0:
		ctx = metadata.AppendToOutgoingContext(ctx, edge.PreferKey, fmt.Sprintf("respond-async, wait=%d", w.wait/time.Second))
	case w.async:
		ctx = metadata.AppendToOutgoingContext(ctx, edge.PreferKey, "respond-async")
	}
	return ctx, nil
}

// report prints information from the response header. It reports whether the transaction is still
// pending, in which case there is no response body to print.
func (w *requestOptions) report(out, errs io.Writer, header metadata.MD, opts *options, app string) (pending bool, err error) {
	if tag := header.Get(edge.ETagKey); w.showTag && len(tag) == 1 {
		if _, err := terminal.Fprintf(errs, "etag: %s\n", tag[0]); err != nil {
			return false, err
		}
	}
	id, at := header.Get(edge.TxnIDKey), header.Get(edge.LocationKey)
	// A location alone does not mean that: the method may have set it to the path of what it has created.
	isAsync := strings.HasPrefix(strings.Join(header.Get("preference-applied"), ""), "respond-async")
	if len(id) == 0 || len(at) == 0 || !isAsync {
		return false, nil
	}
	id = id[len(id)-1:] // only the last transaction can be pending
	at = at[len(at)-1:]
	if opts.json {
		_, err = terminal.Fprintf(out, "{\"txn_id\":%q,\"location\":%q}\n", id[0], at[0])
	} else {
		_, err = terminal.Fprintf(out, "accepted: %s\nFor the result, run \"%s txn show %s --status\" or GET %s.\n",
			id[0], app, id[0], at[0])
	}
	return true, err
}

// newRequest builds a method's request from field=value arguments. The error lists every invalid
// argument.
func newRequest(method protoreflect.MethodDescriptor, args []string) (proto.Message, error) {
	request := dynamicpb.NewMessage(method.Input())
	s := newSetter(request)
	var failures []error
	for _, arg := range args {
		if err := s.argument(arg); err != nil {
			failures = append(failures, err)
		}
	}
	if err := errors.Join(failures...); err != nil {
		return nil, err
	}
	fillMask(method, s)
	return request, nil
}

// fillMask sets the request's update mask to the resource fields that were given, unless the mask
// was set explicitly. Fields outside the resource, such as its key, are not included.
func fillMask(method protoreflect.MethodDescriptor, s *setter) {
	mask := httprule.MaskOf(method)
	if mask == nil || s.request.Has(mask.Field) {
		return
	}
	var paths []string
	for _, p := range s.given {
		if p.fields[0] != mask.Resource || len(p.fields) == 1 {
			continue
		}
		path := fieldPath{fields: p.fields[1:]}.String() // a map is replaced as a whole
		if !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	mask.Set(s.request.Interface(), paths)
}

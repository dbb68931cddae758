package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Call runs a request that originates in the platform, for example from a schedule. It passes the
// same interceptors and limits as a client's request. caller is treated as authenticated even if
// the edge has no Authenticator, so that an idempotency key has the same scope on every edge. The
// body is JSON if asJSON is set, and binary protobuf otherwise.
//
// txnIDs is a comma-separated list of the transactions that the request ran; it may be set even if
// err is not nil. err carries a gRPC status. The boolean result reports whether a retry with the
// same idempotency key may succeed.
func (s *Gateway) Call(ctx context.Context, caller auth.Principal, asJSON bool, e *edgev1.Envelope) (txnIDs string, again bool, err error) {
	c := s.calls
	ctx = auth.WithPrincipal(ctx, caller)
	reservation, full := c.Admission.Reserve(admission.CallerOf(caller, ""), admission.Cost{admission.Requests: 1})
	if full != nil {
		return "", true, full.Err()
	}
	defer reservation.Release()
	conn := dispatch.EnclosedConn(ctx)
	conn.Protocol, conn.Codec, conn.Header, conn.Discards = caller.Kind, frame.Proto, nil, true
	if asJSON {
		conn.Codec = frame.JSON
	}
	timeout, invalid := dispatch.TimeoutOf(e.GetTimeout(), 0)
	if invalid != nil {
		return "", false, invalid.Err()
	}
	r := &dispatch.RequestCtx{Method: e.GetMethod(), Body: e.GetBody(), Key: e.GetIdempotencyKey(), Timeout: timeout}
	for name, value := range e.GetHeaders() {
		r.Header = append(r.Header, dispatch.Field{Name: name, Value: value})
	}
	c.Call(conn, r)
	r = r.Wait()
	txnIDs = strings.Join(dispatch.ToMetadata(r.ResponseHeader)[dispatch.TxnIDKey], ", ")
	if outcome.IsCommitted(r.Status) { // only the response is missing, which nobody reads
		return txnIDs, false, nil
	}
	return txnIDs, r.Status != nil && rpcstatus.Repeatable(r.Status), r.Status.Err()
}

// CheckCall returns an error unless name (package.Service/Method) is a unary method of this program
// that Call can invoke with the submitter role, and request is valid JSON input for it. bySchedule is false for a source.
func CheckCall(name string, request []byte, bySchedule bool) error {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name, "/", ".")))
	described, ok := d.(protoreflect.MethodDescriptor)
	if err != nil || !ok {
		return fmt.Errorf("this program has no method %q; write it as package.Service/Method", name)
	}
	m, err := dispatch.NewMethod(described)
	switch {
	case err != nil:
		return err
	case m.Internal && (!m.System || !bySchedule):
		return fmt.Errorf("%s is internal; only a schedule can call such a method, if it is a function with rights: SYSTEM", name)
	case m.Info.IsClientStream || m.Info.IsServerStream:
		return fmt.Errorf("%s is a streaming method; schedules and sources can call only unary methods", name)
	case m.Role > auth.Submitter:
		return fmt.Errorf("%s requires the role %s, but schedules and sources have the role %s", name, m.Role, auth.Submitter)
	}
	if err := dispatch.DecodeBody(frame.JSON, m, request, m.Input.New().Interface()); err != nil {
		return errors.New(status.Convert(err).Message())
	}
	return nil
}

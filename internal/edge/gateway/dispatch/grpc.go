package dispatch

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// ServeGRPC serves a plain gRPC call of m.
func (c *Calls) ServeGRPC(m *Method, stream grpc.ServerStream) error {
	conn := c.Peers.RemoteConn(stream.Context())
	if m.Unary == nil {
		return c.Stream(conn, m, stream)
	}
	timeout := c.Config.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		timeout = min(BeforeClient(time.Until(at)), MaxTimeout)
	}
	r := &RequestCtx{Target: m, Deadline: time.Now().Add(timeout), unread: stream}
	c.Call(conn, r)
	r = r.Wait()
	defer r.Unsent.Release()
	// A client's retry policy would list these codes, but gRPC does not retry a call whose response has headers.
	if code := r.Status.Code(); code == codes.Unavailable || code == codes.ResourceExhausted {
		stream.SetTrailer(ToMetadata(r.ResponseHeader))
	} else if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(ToMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if len(r.Trailer) > 0 {
		stream.SetTrailer(ToMetadata(r.Trailer))
	}
	if r.Status != nil {
		stream.SetTrailer(FailureTrailer(conn.Header, r.Status))
		return r.Status.Err()
	}
	return stream.SendMsg((*RawMessage)(&r.Response))
}

// receive reads the request of an admitted gRPC call, and adds its memory to the call's reservation.
func (r *RequestCtx) receive() *status.Status {
	setCall(r.unread, r)
	if err := r.unread.RecvMsg((*RawMessage)(&r.Body)); err != nil {
		return rpcstatus.Of(err)
	}
	if r.Client.untrusted {
		if st := r.reservation.Resize(admission.Bytes, requestBytes(r.Target, frame.Proto, r.Body)); st != nil {
			return st
		}
	}
	return checkRetry(r)
}

// CheckGRPC makes a call in memory, and returns an error unless the server's stream is a wireStream. Without those methods,
// nothing would limit the memory and the time that an end user's incomplete requests take.
func CheckGRPC() error {
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if _, ok := grpc.ServerTransportStreamFromContext(stream.Context()).(wireStream); !ok {
			return status.Error(codes.Unimplemented, "its streams lack WriteStatus, RecvCompress, ReadMessageHeader or Read")
		}
		return stream.SendMsg(&emptypb.Empty{})
	}))
	listener := bufconn.Listen(4 << 10)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer server.Stop()
	serving.Go(func() { _ = server.Serve(listener) }) // the call fails if this does
	conn, err := grpc.NewClient("passthrough:///memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
	if err == nil {
		defer conn.Close() //nolint:errcheck // it is in memory
		err = conn.Invoke(context.Background(), "/rkcy.Probe/Probe", &emptypb.Empty{}, &emptypb.Empty{})
	}
	if err != nil {
		return fmt.Errorf("the edge cannot use google.golang.org/grpc %s; require the version in Rocketcycle's go.mod: %w", grpc.Version, err)
	}
	return nil
}

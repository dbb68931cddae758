package gateway

import (
	"context"
	"encoding/json"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// ServeTunnel serves a call that was made with TunnelContext. The tunnel must have authenticated the other edge.
func (s *Gateway) ServeTunnel(stream grpc.ServerStream) error {
	c, ctx := s.calls, stream.Context()
	var call dispatch.TunnelCall
	header := metadata.ValueFromIncomingContext(ctx, dispatch.TunnelCallKey)
	if len(header) != 1 || json.Unmarshal([]byte(header[0]), &call) != nil {
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the header %s is missing or malformed", dispatch.TunnelCallKey).Err()
	}
	m := c.Methods[call.Method]
	if m == nil || !m.Tunneled {
		return rpcstatus.New(codes.Unimplemented, "", nil,
			"this edge does not serve %.200q in the tunnel; the method must be hand-written, unary and marked internal", call.Method).Err()
	}
	conn, r := call.Conn(ctx), &dispatch.RequestCtx{Target: m, Decode: stream.RecvMsg}
	if !call.Enclosed {
		// Like a WebSocket, the call is unknown to the gateway's servers, but the drain must wait for it.
		leave, st := s.sockets.Enter(conn.Client, admission.Cost{admission.Requests: 1})
		if st != nil {
			return st.Err()
		}
		defer leave()
	}
	defer context.AfterFunc(s.sockets.Work, r.Cancel)()
	c.Call(conn, r)
	r = r.Wait()
	defer r.Unsent.Release()
	if r.Status != nil {
		return r.Status.Err()
	}
	response := &emptypb.Empty{}
	response.ProtoReflect().SetUnknown(r.Response) // it is encoded already
	return stream.SendMsg(response)
}

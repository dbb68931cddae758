package gateway_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

const uploadsHeader = `
syntax = "proto3";
import "google/api/annotations.proto";
import "google/protobuf/empty.proto";
import "google/protobuf/wrappers.proto";
import "rkcy/edge/v1/options.proto";
`

const uploadsProto = uploadsHeader + `
package lab.uploads.v1;
service Uploads {
  rpc Small(google.protobuf.StringValue) returns (google.protobuf.Empty) {
    option (google.api.http) = {post: "/v1/small", body: "*"};
    option (rkcy.edge.v1.method).anonymous = true;
  }
  rpc Large(google.protobuf.StringValue) returns (google.protobuf.Empty) {
    option (google.api.http) = {post: "/v1/large", body: "*"};
    option (rkcy.edge.v1.method) = {anonymous: true, max_request_bytes: 200000};
  }
  rpc Lines(google.protobuf.StringValue) returns (stream google.protobuf.Empty) {
    option (google.api.http) = {post: "/v1/lines", body: "*"};
    option (rkcy.edge.v1.method).end_users = true;
  }
  rpc Follow(google.protobuf.StringValue) returns (stream google.protobuf.Empty) {
    option (rkcy.edge.v1.method) = {end_users: true, subscription: true};
  }
  rpc Pieces(stream google.protobuf.StringValue) returns (google.protobuf.Empty) {
    option (rkcy.edge.v1.method).end_users = true;
  }
}
`

const uploads = "/lab.uploads.v1.Uploads/"

var registerUploads = sync.OnceValue(func() error { return registerProto("lab/uploads/v1/uploads.proto", uploadsProto) })

// acceptAny is a unary method that only decodes its request.
func acceptAny(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	return &emptypb.Empty{}, decode(&wrapperspb.StringValue{})
}

func serviceOf(desc *grpc.ServiceDesc) dispatch.Service {
	desc.HandlerType = (*any)(nil)
	return dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, 0) }}
}

func startUploads(t *testing.T) *notes {
	t.Helper()
	if err := registerUploads(); err != nil {
		t.Fatal(err)
	}
	acceptOne := func(_ any, stream grpc.ServerStream) error {
		if err := stream.RecvMsg(&wrapperspb.StringValue{}); err != nil {
			return err
		}
		return stream.SendMsg(&emptypb.Empty{})
	}
	n := &notes{issuer: devtoken.New()}
	n.running = startServices(t, edge.Config{Authenticator: n.issuer}, serviceOf(&grpc.ServiceDesc{
		ServiceName: "lab.uploads.v1.Uploads",
		Methods:     []grpc.MethodDesc{{MethodName: "Small", Handler: acceptAny}, {MethodName: "Large", Handler: acceptAny}},
		Streams: []grpc.StreamDesc{
			{StreamName: "Lines", ServerStreams: true, Handler: acceptOne},
			{StreamName: "Follow", ServerStreams: true, Handler: acceptOne},
			{StreamName: "Pieces", ClientStreams: true, Handler: acceptOne},
		},
	}))
	n.clients = edgetest.Connect(t, n.HTTPAddr(), n.GRPCAddr())
	return n
}

// textOfSize returns a request that has n bytes in the binary encoding, and two fewer in JSON. n must exceed 16,400.
func textOfSize(n int) *wrapperspb.StringValue { return wrapperspb.String(strings.Repeat("x", n-4)) }

// wantLimit checks that send accepts a request of the given size, and refuses a slightly larger one.
func wantLimit(t *testing.T, limit int, send func(*wrapperspb.StringValue) error) {
	t.Helper()
	if err := send(textOfSize(limit)); err != nil {
		t.Errorf("%d bytes: %v", limit, err)
	}
	err := send(textOfSize(limit + 3))
	if reasonIn(err) != errreason.TooLarge || !strings.Contains(err.Error(), fmt.Sprint("larger than ", limit)) {
		t.Errorf("%d bytes: got %v, want REQUEST_TOO_LARGE", limit+3, err)
	}
}

func TestEndUsersRequestIsSmallUnlessItsMethodAsksForMore(t *testing.T) {
	n := startUploads(t)
	ann := n.token(auth.Principal{Name: "ann"})
	check := func(t *testing.T, conn grpc.ClientConnInterface, options ...grpc.CallOption) {
		t.Helper()
		for method, limit := range map[string]int{"Small": 64 << 10, "Large": 200_000} {
			wantLimit(t, limit, func(in *wrapperspb.StringValue) error {
				return conn.Invoke(t.Context(), uploads+method, in, &emptypb.Empty{}, options...)
			})
		}
	}
	n.each(t, ann, func(t *testing.T, conn grpc.ClientConnInterface) { check(t, conn) })
	t.Run("compressed", func(t *testing.T) { check(t, n.clients.As(ann).GRPC(), grpc.UseCompressor(gzip.Name)) })
	t.Run("anonymous", func(t *testing.T) {
		check(t, n.conn())
		for _, d := range dialects() {
			check(t, d.conn(n.running))
		}
	})
	n.each(t, n.token(auth.Principal{Name: "root", Role: auth.Admin}), func(t *testing.T, conn grpc.ClientConnInterface) {
		if err := conn.Invoke(t.Context(), uploads+"Small", textOfSize(500_000), &emptypb.Empty{}); err != nil {
			t.Errorf("staff: %v", err)
		}
	})
}

func TestRequestOfEndUsersStreamIsSmall(t *testing.T) {
	n := startUploads(t)
	ann := n.token(auth.Principal{Name: "ann"})
	c := n.clients.As(ann)
	check := func(conn grpc.ClientConnInterface, method string, options ...grpc.CallOption) {
		t.Helper()
		wantLimit(t, 64<<10, func(in *wrapperspb.StringValue) error {
			desc := &grpc.StreamDesc{ServerStreams: method != "Pieces", ClientStreams: method == "Pieces"}
			stream, err := conn.NewStream(t.Context(), desc, uploads+method, options...)
			if err != nil {
				return err
			}
			_ = stream.SendMsg(in) // RecvMsg reports the error
			_ = stream.CloseSend()
			return stream.RecvMsg(&emptypb.Empty{})
		})
	}
	for _, method := range []string{"Lines", "Follow"} {
		for _, conn := range []grpc.ClientConnInterface{c.GRPC(), c.Connect(), c.GRPCWeb()} {
			check(conn, method)
		}
	}
	check(c.GRPC(), "Pieces")
	check(c.GRPC(), "Pieces", grpc.UseCompressor(gzip.Name))

	for size, want := range map[int]int{64 << 10: http.StatusOK, 64<<10 + 1: http.StatusRequestEntityTooLarge} {
		body := `"` + strings.Repeat("x", size-2) + `"`
		if a := n.postRaw("/v1/lines", "application/json", body, "Authorization", "Bearer "+ann); a.Code != want {
			t.Errorf("HTTP, %d bytes: got %d %s, want %d", size, a.Code, a.Body, want)
		}
	}
	ws := n.socket(frame.Proto, "Authorization", "Bearer "+ann)
	ws.send(request(envelope(t, frame.Proto, "1", uploads+"Follow", textOfSize(64<<10+1))))
	if got := ws.answer(); !strings.Contains(got.GetError().GetMessage(), "larger than 65536") {
		t.Errorf("WebSocket: got %v, want REQUEST_TOO_LARGE", got)
	}
}

var registerWrongSizes = sync.OnceValue(func() error {
	text := uploadsHeader + "package lab.sizes.v1; service Sizes {"
	for name, options := range map[string]string{
		"Closed": "max_request_bytes: 100000",
		"Lower":  "end_users: true, max_request_bytes: 100",
		"Higher": "end_users: true, max_request_bytes: 2000000",
	} {
		text += fmt.Sprintf("rpc %s(google.protobuf.Empty) returns (google.protobuf.Empty) { option (rkcy.edge.v1.method) = {%s}; }",
			name, options)
	}
	return registerProto("lab/sizes/v1/sizes.proto", text+"}")
})

func TestIneffectiveMaxRequestBytesIsRefused(t *testing.T) {
	if err := registerWrongSizes(); err != nil {
		t.Fatal(err)
	}
	for method, want := range map[string]string{"Closed": "not open to them", "Lower": "can only raise", "Higher": "no request above"} {
		_, err := newServer(edge.Config{}, serviceOf(&grpc.ServiceDesc{
			ServiceName: "lab.sizes.v1.Sizes", Methods: []grpc.MethodDesc{{MethodName: method, Handler: acceptAny}},
		}))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", method, err, want)
		}
	}
}

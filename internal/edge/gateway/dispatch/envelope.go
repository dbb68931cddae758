package dispatch

import (
	"bytes"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// Origin describes the connection of an in-process stream.
type Origin struct {
	protocol string // for the access log
	codec    frame.Codec
	header   metadata.MD
	peer     net.Addr // if nil, the peer is already in the context
}

// HTTPOrigin returns the origin of the streams that r carries.
func HTTPOrigin(protocol string, codec frame.Codec, r *http.Request) Origin {
	o := Origin{protocol: protocol, codec: codec, header: MetadataOf(r.Header, false)}
	if addr, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		o.peer = net.TCPAddrFromAddrPort(addr)
	}
	return o
}

// MetadataOf converts HTTP headers to gRPC metadata. Per-request headers, such as Idempotency-Key, are included only if
// the parameter named all is true.
func MetadataOf(h http.Header, all bool) metadata.MD {
	md := make(metadata.MD, len(h))
	for name, values := range h {
		if key := strings.ToLower(name); all || !perRequestKeys[key] {
			md[key] = values
		}
	}
	return md
}

// DecodeBody decodes the request body of an envelope into v. It discards unknown fields, which would otherwise pass for
// the data of a newer release.
func DecodeBody(format frame.Codec, m *Method, body []byte, v any) error {
	in, ok := v.(proto.Message)
	switch {
	case !ok:
		return ErrNoMessage
	case format == frame.Proto:
		if err := codec.UnmarshalKnown(body, in); err != nil {
			return explain(body, in, err).Err()
		}
		return nil
	case len(bytes.TrimSpace(body)) == 0:
		return nil // an empty message
	}
	err := m.DecodeJSON(body, in)
	if err == nil {
		err = apijson.CheckNumbers(in)
	}
	if err != nil {
		return rpcstatus.New(codes.InvalidArgument, "", nil, "%s", err).Err()
	}
	m.Mask.Resolve(in)
	m.Mask.Fill(in, body)
	return nil
}

func NotPrintable(name string) *status.Status {
	return rpcstatus.New(codes.InvalidArgument, "", nil, "the header %q is not printable ASCII", name)
}

func TimeoutOf(d *durationpb.Duration, missing time.Duration) (time.Duration, *status.Status) {
	if d == nil {
		return missing, nil
	}
	if err := d.CheckValid(); err != nil || d.AsDuration() <= 0 {
		return 0, rpcstatus.New(codes.InvalidArgument, "", nil, "timeout is not valid; it must be greater than 0")
	}
	if d.AsDuration() > MaxTimeout {
		return 0, rpcstatus.New(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", d.AsDuration(), MaxTimeout)
	}
	return d.AsDuration(), nil
}

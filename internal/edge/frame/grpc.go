package frame

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// MaxBytesKey is the response header with which an edge accepts a gRPC stream. Its value limits the size of the
// client's frames.
const MaxBytesKey = "rkcy-max-frame-bytes"

// MaxCallsKey is the response header with the number of unanswered calls on a gRPC stream at which the client should
// reject further ones by itself.
const MaxCallsKey = "rkcy-max-calls"

// SameCredentialsKey is the response header with which an edge asks the client to use a gRPC stream only for calls that
// have the credentials with which it was opened.
const SameCredentialsKey = "rkcy-same-credentials" //nolint:gosec // the name of a header

// Raw is a frame in protobuf.
type Raw []byte

// buffers holds the copies of frames, which gRPC returns once it has sent them. Its own pool would take 1 MiB for a
// frame of just over 32 KiB.
var buffers = mem.NewTieredBufferPool(4<<10, 16<<10, 64<<10)

// Copy returns the frame in a buffer for gRPC.
func (r Raw) Copy() mem.Buffer { return mem.Copy(r, buffers) }

// GRPCCodec lets a gRPC stream send and receive a *Raw. It passes other messages to the codec that it wraps.
type GRPCCodec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2. It copies a frame, so the sender can reuse its buffer.
func (c GRPCCodec) Marshal(v any) (mem.BufferSlice, error) {
	if raw, ok := v.(*Raw); ok {
		return mem.BufferSlice{raw.Copy()}, nil
	}
	return c.CodecV2.Marshal(v)
}

// Unmarshal implements encoding.CodecV2. The receiver owns the frame.
func (c GRPCCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if raw, ok := v.(*Raw); ok {
		*raw = data.Materialize()
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}

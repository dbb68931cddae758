package httpapi

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"log/slog"

	"connectrpc.com/connect"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// connectRequest is a request message that is still encoded. It is decoded when the method asks for it, which
// is after authorization. The zero value is an empty message.
type connectRequest struct {
	codec frame.Codec
	body  []byte
}

// connectResponse is a response message, in any form that EncodeAny accepts.
type connectResponse struct{ message any }

// connectCodec gives connect-go the encodings that the other protocols use.
type connectCodec struct {
	name   string
	codec  frame.Codec
	logger *slog.Logger
}

// Name implements connect.Codec.
func (c connectCodec) Name() string { return c.name }

// Unmarshal implements connect.Codec.
func (c connectCodec) Unmarshal(data []byte, v any) error {
	in, ok := v.(*connectRequest)
	if !ok {
		return dispatch.ErrNoMessage
	}
	in.codec, in.body = c.codec, bytes.Clone(data) // connect-go reuses data
	return nil
}

// Marshal implements connect.Codec.
func (c connectCodec) Marshal(v any) ([]byte, error) { return c.MarshalAppend(nil, v) }

// MarshalAppend appends the encoding of v to dst. connect-go overwrites the result after sending it, so the
// shared bytes of a Prepared must be copied.
func (c connectCodec) MarshalAppend(dst []byte, v any) ([]byte, error) {
	if out, ok := v.(*connectResponse); ok { // otherwise v is the google.rpc.Status of a gRPC-Web error
		v = out.message
	}
	raw, err := dispatch.EncodeAny(c.codec, v, c.logger)
	if err != nil { // connect-go sends the text of the error to the client
		c.logger.Error("cannot encode response", "error", err)
		return nil, errors.New("internal error")
	}
	return append(dst, raw...), nil
}

// withBoundedGzip accepts requests in gzip that expand to at most limit bytes. connect.WithReadMaxBytes would
// bound only the memory: connect-go decompresses all of an oversized message to report its size.
func withBoundedGzip(limit int) connect.HandlerOption {
	return connect.WithCompression("gzip",
		func() connect.Decompressor { return &boundedGzip{limit: limit} },
		func() connect.Compressor { return gzip.NewWriter(io.Discard) })
}

// boundedGzip is a gzip reader that fails once its output exceeds a limit.
type boundedGzip struct {
	gzip.Reader
	limit int
	read  int // bytes of output since the last Reset
}

// Reset implements connect.Decompressor.
func (z *boundedGzip) Reset(r io.Reader) error {
	z.read = 0
	return z.Reader.Reset(r)
}

// Read implements connect.Decompressor.
func (z *boundedGzip) Read(p []byte) (int, error) {
	n, err := z.Reader.Read(p)
	z.read += n
	if z.read > z.limit {
		return 0, connectError(rpcstatus.TooLarge(int64(z.limit)))
	}
	return n, err
}

package dispatch

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// RawMessage is an encoded message, which is sent as it is.
type RawMessage []byte

// explain returns the status for a request that could not be decoded into m.
func explain(data []byte, m proto.Message, err error) *status.Status {
	// The fast decoder for generated messages does not report where it failed; the reflective one
	// does.
	if slow := proto.Unmarshal(data, dynamicpb.NewMessage(m.ProtoReflect().Descriptor())); slow != nil {
		err = slow
	}
	return rpcstatus.New(codes.InvalidArgument, "", nil, "not a valid %s: %s", m.ProtoReflect().Descriptor().FullName(),
		rpcstatus.Tidy(err.Error()))
}

var ErrNoMessage = errors.New("the value is not a protobuf message")

// Prepared is a message that is sent to many clients and encoded only once per encoding. A stream
// handler passes it to SendMsg like any other message. It is safe for concurrent use.
type Prepared struct {
	message proto.Message
	forms   [2]form // indexed by frame.Codec
}

type form struct {
	once sync.Once
	raw  []byte
	err  error
}

// Prepare returns a Prepared for m. The caller must not modify m afterwards.
func Prepare(m proto.Message) *Prepared { return &Prepared{message: m} }

// Message returns the underlying message, which must not be modified.
func (p *Prepared) Message() proto.Message { return p.message }

// ProtoReflect implements proto.Message, so that interceptors can inspect the underlying message.
func (p *Prepared) ProtoReflect() protoreflect.Message { return p.message.ProtoReflect() }

// streamCodecKey is the context key of the frame.Codec of a LocalStream. Other streams use the binary encoding.
type streamCodecKey struct{}

// EncodeFor encodes p for the stream with the context ctx, so that sending it there costs no more than its bytes.
func (p *Prepared) EncodeFor(ctx context.Context, logger *slog.Logger) {
	_, _ = p.encoded(codecOfStream(ctx), logger) // sending p returns the error
}

func codecOfStream(ctx context.Context) frame.Codec {
	if codec, ok := ctx.Value(streamCodecKey{}).(frame.Codec); ok {
		return codec
	}
	return frame.Proto
}

func (p *Prepared) encoded(codec frame.Codec, logger *slog.Logger) ([]byte, error) {
	f := &p.forms[codec]
	f.once.Do(func() { f.raw, f.err = encodeBody(codec, p.message, logger) })
	return f.raw, f.err
}

// encodeBody encodes a response message. Only JSON needs the logger.
func encodeBody(as frame.Codec, m proto.Message, logger *slog.Logger) ([]byte, error) {
	if as == frame.JSON {
		return marshalResponse(m, logger)
	}
	return codec.Marshal(m)
}

// EncodeAny encodes a proto.Message, a *Prepared, or a *RawMessage that is already in the codec.
func EncodeAny(codec frame.Codec, v any, logger *slog.Logger) ([]byte, error) {
	switch v := v.(type) {
	case *Prepared:
		return v.encoded(codec, logger)
	case *RawMessage:
		return *v, nil
	}
	m, ok := v.(proto.Message)
	if !ok {
		return nil, ErrNoMessage
	}
	return encodeBody(codec, m, logger)
}

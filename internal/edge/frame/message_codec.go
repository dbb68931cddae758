package frame

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

// MessageCodec replaces gRPC's protobuf codec with package codec. It does not trust the bytes that it decodes.
type MessageCodec struct {
	pool   mem.BufferPool
	decode func([]byte, proto.Message) error
}

// NewMessageCodec returns a codec with its own buffers. gRPC's default pool zeroes a 1 MiB buffer for every message
// above 32 KiB, and a batch of a hundred requests is already that large.
func NewMessageCodec() MessageCodec {
	return MessageCodec{mem.NewTieredBufferPool(2<<10, 8<<10, 32<<10, 64<<10, 128<<10, 256<<10, 1<<20), codec.UnmarshalUntrusted}
}

// DiscardUnknown returns a copy of c that discards unknown fields when it decodes.
func (c MessageCodec) DiscardUnknown() MessageCodec {
	return MessageCodec{c.pool, codec.UnmarshalKnown}
}

// Name implements encoding.CodecV2.
func (MessageCodec) Name() string { return "proto" }

// Marshal implements encoding.CodecV2.
func (c MessageCodec) Marshal(v any) (mem.BufferSlice, error) {
	m, err := messageOf(v)
	if err != nil {
		return nil, err
	}
	size := codec.Size(m)
	if mem.IsBelowBufferPoolingThreshold(size) {
		raw, err := codec.Append(make([]byte, 0, size), m)
		return mem.BufferSlice{mem.SliceBuffer(raw)}, err
	}
	buffer := c.pool.Get(size)
	raw, err := codec.Append((*buffer)[:0], m)
	if err != nil {
		c.pool.Put(buffer)
		return nil, err
	}
	*buffer = raw
	return mem.BufferSlice{mem.NewBuffer(buffer, c.pool)}, nil
}

// Unmarshal implements encoding.CodecV2.
func (c MessageCodec) Unmarshal(data mem.BufferSlice, v any) error {
	m, err := messageOf(v)
	if err != nil {
		return err
	}
	raw := data.MaterializeToBuffer(c.pool)
	defer raw.Free()
	return c.decode(raw.ReadOnlyData(), m)
}

func messageOf(v any) (proto.Message, error) {
	switch m := v.(type) {
	case proto.Message:
		return m, nil
	case protoadapt.MessageV1:
		return protoadapt.MessageV2Of(m), nil
	}
	return nil, fmt.Errorf("%T is not a protobuf message", v)
}

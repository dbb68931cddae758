package tunnel

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// codec is gRPC's protobuf codec with more buffer size classes. gRPC's default pool zeroes a 1 MiB
// buffer for every message above 32 KiB, and a batch of a hundred requests is already that large.
type codec struct{ pool mem.BufferPool }

func newCodec() codec {
	return codec{mem.NewTieredBufferPool(2<<10, 8<<10, 32<<10, 64<<10, 128<<10, 256<<10, 1<<20)}
}

// Name implements encoding.CodecV2.
func (codec) Name() string { return "proto" }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("tunnel: %T is not a protobuf message", v)
	}
	size, sized := proto.Size(m), proto.MarshalOptions{UseCachedSize: true}
	if mem.IsBelowBufferPoolingThreshold(size) {
		raw, err := sized.Marshal(m)
		return mem.BufferSlice{mem.SliceBuffer(raw)}, err
	}
	raw := c.pool.Get(size)
	_, err := sized.MarshalAppend((*raw)[:0], m)
	return mem.BufferSlice{mem.NewBuffer(raw, c.pool)}, err
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("tunnel: %T is not a protobuf message", v)
	}
	raw := data.MaterializeToBuffer(c.pool)
	defer raw.Free()
	return proto.Unmarshal(raw.ReadOnlyData(), m)
}

package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// NewIdempotencyKey returns a key like those that the client generates, for a caller that stores it before the first
// attempt. The key is a UUIDv7 that is dated by the edge's clock, so NewIdempotencyKey may have to ask an edge. Its
// suffix declares that it is random, which makes a retry safe even if the caller's credentials have changed.
func (c *Client) NewIdempotencyKey(ctx context.Context) (string, error) {
	return c.newKey(ctx, time.Now())
}

// newKey is NewIdempotencyKey for a caller that has just read the local clock.
func (c *Client) newKey(ctx context.Context, local time.Time) (string, error) {
	now, err := c.edgeTime(ctx, local)
	if err != nil {
		return "", err
	}
	var id [16]byte
	_, _ = rand.Read(id[6:])  // never fails
	id[8] = id[8]&0x3f | 0x80 // the variant
	binary.BigEndian.PutUint64(id[:], uint64(now.UnixMilli())<<16|0x7000|uint64(id[6]&0x0f)<<8|uint64(id[7]))
	tag, _ := ctx.Value(tagKey{}).(string)
	text := txnctx.FormatID(&id)
	return tag + string(text[:]) + txnctx.RandomKeySuffix, nil
}

// WithIdempotencyKey returns a context for one request with the given idempotency key, and for its retries.
func WithIdempotencyKey(ctx context.Context, key string) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	md = md.Copy()
	md.Set(idempotencyKey, key)
	return metadata.NewOutgoingContext(ctx, md)
}

// skew is how far the edges' clock was ahead of the local one at some time.
type skew struct {
	ahead    time.Duration
	measured time.Time
}

// holds reports whether the measurement is still good. It is not after an hour, or if the wall clock has left the
// monotonic one, as it does when someone sets it.
func (s *skew) holds(now time.Time) bool {
	age, wallAge := now.Sub(s.measured), now.Round(0).Sub(s.measured.Round(0))
	return age < time.Hour && (wallAge-age).Abs() < time.Second
}

// edgeTime returns the current time by the edges' clock. asked is that by the local one.
func (c *Client) edgeTime(ctx context.Context, asked time.Time) (time.Time, error) {
	if s := c.skew.Load(); s != nil && s.holds(asked) {
		return asked.Add(s.ahead), nil
	}
	out, err := edgev1.NewClockServiceClient(c).GetTime(ctx, &edgev1.GetTimeRequest{})
	if err != nil {
		return time.Time{}, err
	}
	// The edge read its clock at some time during the call. Assume the smallest skew that explains the reading, so that
	// a slow call does not distort a correct clock.
	told, now := time.UnixMilli(out.GetUnixMs()), time.Now()
	s := &skew{ahead: min(max(0, told.Sub(now)), told.Sub(asked)), measured: now}
	c.skew.Store(s)
	return now.Add(s.ahead), nil
}

// tagKey is the context key for the prefix of generated idempotency keys.
type tagKey struct{}

// maxTagBytes is the length of the longest partition key that an idempotency key can contain.
const maxTagBytes = 128

// WithPartitionKey returns a context for requests whose instances have the given partition key, such as a realm. The
// idempotency keys that the client generates then begin with "{value}", so that their records are on the same worker
// as those instances. The value affects only speed. It is ignored if it has more than 128 bytes, or contains a closing
// brace or anything but printable ASCII.
//
// A method that has the option partition_key needs no such context, except for NewIdempotencyKey: the client takes the
// value from its request.
func WithPartitionKey(ctx context.Context, value string) context.Context {
	tag := "{" + value + "}"
	if len(value) > maxTagBytes || !frame.Printable(value) || strings.Contains(value, "}") {
		tag = ""
	}
	return context.WithValue(ctx, tagKey{}, tag)
}

// withPartitionKeyOf adds the partition key of a request to ctx, if its method declares one and the caller has chosen none.
func (c *Client) withPartitionKeyOf(ctx context.Context, r *request) context.Context {
	name := c.partitionKeyField(r.method)
	in, isMessage := r.in.(proto.Message)
	if name == "" || !isMessage || ctx.Value(tagKey{}) != nil {
		return ctx
	}
	m := in.ProtoReflect()
	field := m.Descriptor().Fields().ByName(name)
	if field == nil { // the caller has passed another type than the method's
		return ctx
	}
	if value := m.Get(field).String(); value != "" { // an integer is formatted as in a key
		return WithPartitionKey(ctx, value)
	}
	return ctx
}

// partitionKeyField returns the option partition_key of a method that is given as /package.Service/Method. It returns ""
// if the method has none, or this program does not know it.
func (c *Client) partitionKeyField(method string) protoreflect.Name {
	cached, _ := c.partitionKeyFields.Load(method)
	if name, ok := cached.(protoreflect.Name); ok {
		return name
	}
	fullName := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(fullName))
	m, isMethod := d.(protoreflect.MethodDescriptor)
	if err != nil || !isMethod {
		return ""
	}
	options, _ := proto.GetExtension(m.Options(), rkcyv1.E_Function).(*rkcyv1.FunctionOptions)
	name := protoreflect.Name(options.GetPartitionKey())
	c.partitionKeyFields.Store(method, name)
	return name
}

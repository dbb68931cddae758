package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// ceiling compares trades with the ceiling, which child_ceiling.go describes: the rates on a stream and with plain
// gRPC, and the response times at fixed rates.
func (r deployer) ceiling(ctx context.Context) (err error) {
	n := r.o.Characters
	ours, err := r.deployOne(ctx, wlCeiling, characters(n))
	if err != nil {
		return err
	}
	defer ours.close(ctx, &err)
	dsn, err := r.database(ctx, "ceiling-alone-"+r.at.kind)
	if err != nil {
		return err
	}
	theirs, err := r.newDeployment(ctx, sysCeiling, dsn, nodeConfig{}, dataset{})
	if err != nil {
		return err
	}
	defer theirs.close(ctx, &err)
	var ready nodeReady
	child, err := startChild("ceiling", ceilingConfig{Bootstrap: r.at.bootstrap, DSN: dsn, Characters: n}, &ready)
	if err != nil {
		return err
	}
	theirs.servers = []*server{{child, ready.GRPC}}

	uuid.EnableRandPool()
	ourConn, ourErr := dialPlain(ours.servers[0].addr)
	theirConn, theirErr := dialPlain(ready.GRPC)
	if err := errors.Join(ourErr, theirErr); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, ourConn.Close(), theirConn.Close()) }()
	stream, err := openCeilingStream(ctx, theirConn.ClientConn)
	if err != nil {
		return err
	}
	c := trade(pair, n)
	if err := r.warmBroker(ctx, ours, c); err != nil {
		return err
	}
	for _, w := range []struct {
		name         string
		ours, theirs call
		target       float64
	}{{"trade, stream", c, c.through(stream), 0.5}, {"trade, plain gRPC", c.through(ourConn), c.through(theirConn), 0.6}} {
		var rates, objects, bytes []float64
		for range r.o.Rounds {
			a, err := ours.cell(ctx, w.name, scaleInFlight, w.ours)
			if err != nil {
				return err
			}
			b, err := theirs.cell(ctx, w.name, scaleInFlight, w.theirs)
			if err != nil {
				return err
			}
			rates, objects, bytes = append(rates, a.Rate/b.Rate), append(objects, a.Node.ObjectsPer), append(bytes, a.Node.AllocPer/1024)
		}
		streamed := w.name == "trade, stream"
		r.record(ratio{Name: fmt.Sprintf("%s, %d in flight: rate / %s", w.name, scaleInFlight, sysCeiling), Target: w.target}, rates...)
		r.record(ratio{Name: w.name + ": objects allocated in the node", Target: choose(streamed, 80.0, 0), Less: true}, objects...)
		r.record(ratio{Name: w.name + ": KiB allocated in the node", Target: choose(streamed, 10.0, 0), Less: true}, bytes...)
	}
	for _, rate := range []int{1000, 2000, 4000} {
		var ratios []float64
		for range r.o.Rounds {
			a, err := ours.openCell(ctx, rate, c)
			if err != nil {
				return err
			}
			b, err := theirs.openCell(ctx, rate, c.through(theirConn))
			if err != nil {
				return err
			}
			ratios = append(ratios, float64(a.P50)/float64(b.P50))
		}
		r.record(ratio{Name: fmt.Sprintf("trade, %d per second: p50 / %s", rate, sysCeiling), Target: 2, Less: true}, ratios...)
	}
	return nil
}

// through returns a call that uses conn instead of its deployment's client.
func (c call) through(conn grpc.ClientConnInterface) call {
	return func(ctx context.Context, _ grpc.ClientConnInterface, rnd *rand.Rand) error { return c(ctx, conn, rnd) }
}

// plainConn sends each request as a gRPC call of its own, with a new idempotency key.
type plainConn struct{ *grpc.ClientConn }

func dialPlain(addr string) (plainConn, error) {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(1<<20), grpc.WithInitialConnWindowSize(1<<20))
	return plainConn{conn}, err
}

// Invoke implements grpc.ClientConnInterface.
func (c plainConn) Invoke(ctx context.Context, method string, in, out any, opts ...grpc.CallOption) error {
	ctx = metadata.AppendToOutgoingContext(ctx, edge.IdempotencyKey, must(uuid.NewV7()).String())
	return c.ClientConn.Invoke(ctx, method, in, out, opts...)
}

// ceilingStream sends trades to the ceiling on one stream. Calls that arrive during a send share a frame.
type ceilingStream struct {
	*grpc.ClientConn
	pending *mailbox[[]byte]

	mu sync.Mutex
	// waiting maps idempotency keys to their callers. It is nil once the stream has ended.
	waiting map[string]chan []byte
}

var errCeilingStream = errors.New("the stream to the ceiling has ended")

func openCeilingStream(ctx context.Context, conn *grpc.ClientConn) (*ceilingStream, error) {
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	s, err := conn.NewStream(ctx, desc, "/rpg.v1.RpgService/Calls", grpc.ForceCodec(rawCodec{}))
	if err != nil {
		return nil, err
	}
	c := &ceilingStream{ClientConn: conn, pending: newMailbox[[]byte](), waiting: map[string]chan []byte{}}
	go func() {
		for {
			if s.SendMsg(slices.Concat(c.pending.drain()...)) != nil {
				return
			}
		}
	}()
	go c.receive(s)
	return c, nil
}

func (c *ceilingStream) receive(s grpc.ClientStream) {
	var frame, key, response []byte
	for s.RecvMsg(&frame) == nil {
		c.mu.Lock()
		for len(frame) > 0 {
			key, frame = takeField(frame)
			response, frame = takeField(frame)
			c.waiting[string(key)] <- response
			delete(c.waiting, string(key))
		}
		c.mu.Unlock()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, done := range c.waiting {
		close(done)
	}
	c.waiting = nil
	c.pending.add(nil) // ends the sender
}

// Invoke implements grpc.ClientConnInterface.
func (c *ceilingStream) Invoke(_ context.Context, _ string, in, out any, _ ...grpc.CallOption) error {
	key, done := must(uuid.NewV7()).String(), make(chan []byte, 1)
	c.mu.Lock()
	if c.waiting == nil {
		c.mu.Unlock()
		return errCeilingStream
	}
	c.waiting[key] = done
	c.mu.Unlock()
	c.pending.add(putField(putField(nil, []byte(key)), must(proto.Marshal(in.(proto.Message)))))
	response, ok := <-done
	if !ok {
		return errCeilingStream
	}
	return proto.Unmarshal(response, out.(proto.Message))
}

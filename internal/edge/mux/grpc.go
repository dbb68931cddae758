package mux

import (
	"context"
	"errors"
	"io"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// ServeStream serves a call of CallService.Stream on a server whose codec is a frame.GRPCCodec, and returns the reason
// why it has ended. The handler must then return, because nothing else interrupts gRPC's reads and writes. The
// connection's goroutines end after that, and call done. A panic in the reader ends only the stream, and is passed to done.
// The client is told the two limits.
func ServeStream(cfg Config, stream grpc.ServerStream, maxFrameBytes, maxCalls int, done func(panicked any)) error {
	limits := metadata.Pairs(frame.MaxBytesKey, strconv.Itoa(maxFrameBytes), frame.MaxCallsKey, strconv.Itoa(maxCalls))
	if err := stream.SendHeader(limits); err != nil {
		done(nil)
		return err
	}
	ended, end := context.WithCancelCause(stream.Context())
	go func() {
		defer func() { done(recover()) }()
		New(cfg, &grpcTransport{stream: stream, end: end}).Serve(stream.Context())
	}()
	<-ended.Done()
	return context.Cause(ended)
}

type grpcTransport struct {
	stream  grpc.ServerStream
	end     context.CancelCauseFunc
	in, out frame.Raw
}

func (t *grpcTransport) Read() ([]byte, error) {
	err := t.stream.RecvMsg(&t.in)
	if errors.Is(err, io.EOF) {
		return nil, errLastFrame
	}
	data := t.in
	t.in = nil
	return data, err
}

func (t *grpcTransport) Write(data []byte) error {
	t.out = data
	err := t.stream.SendMsg(&t.out)
	t.out = nil
	return err
}

func (t *grpcTransport) Close(reason error) { t.end(reason) }

func (t *grpcTransport) Abort() { t.end(nil) }

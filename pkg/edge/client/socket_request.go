package client

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// exchange sends a frame, and calls each for every reply until each returns true or an error.
func (s *socket) exchange(ctx context.Context, framed func(id string) *edgev1.ClientFrame, each func(*edgev1.ServerFrame) (last bool, err error)) error {
	o, id, err := s.connection(ctx)
	if err != nil {
		return err
	}
	box := newMailbox()
	o.mu.Lock()
	o.waiting[id] = box
	o.mu.Unlock()
	answered := false
	defer func() {
		if !answered && !o.broke() {
			o.cancel(id)
		}
		o.mu.Lock()
		delete(o.waiting, id)
		o.mu.Unlock()
	}()
	if !o.send(framed(id)) {
		return broken()
	}
	for {
		f, over := box.take()
		switch {
		case over:
			answered = true // the reader has already canceled the request
			return errBehind
		case f != nil:
			answered = f.GetPart() == nil
			if !answered && ctx.Err() != nil {
				return contextError(ctx)
			}
			if last, err := each(f); last || err != nil {
				return err
			}
			continue
		case o.broke(): // frames may have arrived before the failure
			if f, _ = box.take(); f == nil {
				return broken()
			}
			if last, err := each(f); last || err != nil {
				return err
			}
			continue
		}
		select {
		case <-box.wake:
		case <-ctx.Done():
			return contextError(ctx)
		case <-o.done:
		}
	}
}

func broken() error { return status.Error(codes.Unavailable, "the WebSocket broke") }

// ask sends a request, passes any stream parts to take, and returns the final response.
func (s *socket) ask(ctx context.Context, e *edgev1.Envelope, take func([]byte) error) (answer *edgev1.Answer, err error) {
	err = s.exchange(ctx, func(id string) *edgev1.ClientFrame {
		e.RequestId = id
		return &edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Request{Request: e}}
	}, func(f *edgev1.ServerFrame) (bool, error) {
		if p := f.GetPart(); p != nil && take != nil {
			return false, take(p.GetBody())
		}
		answer = f.GetAnswer()
		return answer != nil, nil
	})
	return answer, err
}

func (s *socket) invoke(ctx context.Context, method string, in, out proto.Message, md metadata.MD) (metadata.MD, error) {
	if batch, ok := in.(*edgev1.BatchRequest); ok {
		return nil, s.batch(ctx, batch, out, md)
	}
	e, err := envelope(ctx, method, in, md)
	if err != nil {
		return nil, err
	}
	a, err := s.ask(ctx, e, nil)
	if err != nil {
		return nil, err
	}
	return decodeResponse(a, out)
}

// batch sends a batch, which has a dedicated frame type on a WebSocket.
func (s *socket) batch(ctx context.Context, in *edgev1.BatchRequest, out proto.Message, md metadata.MD) error {
	to, ok := out.(*edgev1.BatchResponse)
	if !ok {
		return errors.New("not a batch")
	}
	in, err := container(ctx, in, md)
	if err != nil {
		return err
	}
	return s.exchange(ctx, func(id string) *edgev1.ClientFrame {
		in.RequestId = id
		return &edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Batch{Batch: in}}
	}, func(f *edgev1.ServerFrame) (bool, error) {
		if a := f.GetAnswer(); a != nil {
			return true, status.FromProto(a.GetError()).Err()
		}
		to.Results = f.GetBatch().GetResults()
		return true, nil
	})
}

func (s *socket) stream(ctx context.Context, method string, in proto.Message, take func([]byte) error) error {
	e, err := envelope(ctx, method, in, nil)
	if err != nil {
		return err
	}
	a, err := s.ask(ctx, e, take)
	if err != nil {
		return err
	}
	if a.GetError() != nil {
		return status.FromProto(a.GetError()).Err()
	}
	return nil
}

package dispatch

import (
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRequestsLoseUnknownFields(t *testing.T) {
	want := &rkcyv1.Transaction{Call: &rkcyv1.Step{Key: "k"}}
	sent, unknown := proto.CloneOf(want), protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1)
	sent.ProtoReflect().SetUnknown(unknown)
	sent.GetCall().ProtoReflect().SetUnknown(unknown)
	body, err := proto.Marshal(sent)
	if err != nil {
		t.Fatal(err)
	}
	unary := &rkcyv1.Transaction{}
	if err := DecodeBody(frame.Proto, nil, body, unary); err != nil || !proto.Equal(unary, want) {
		t.Errorf("the request of a call is %v, %v", unary, err)
	}
}

// An event that is encoded only when it is sent would not be charged to its subscriber's turn.
func TestEventIsEncodedInAdvanceForItsStream(t *testing.T) {
	stream := NewLocalStream(t.Context(), Origin{codec: frame.JSON}, nil, &Method{}, nil)
	event := Prepare(&rkcyv1.Step{Key: "k"})
	event.EncodeFor(stream.Context(), nil)
	if event.forms[frame.JSON].raw == nil || event.forms[frame.Proto].raw != nil {
		t.Errorf("the event has the encodings %q and %q, want only JSON", event.forms[frame.JSON].raw, event.forms[frame.Proto].raw)
	}
}

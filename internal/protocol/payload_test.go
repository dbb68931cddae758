package protocol

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A handler on the function's worker gets a clone of the payload, and any other decodes it. Both must see the same.
func TestEncodedPayloadHasNoNilMessages(t *testing.T) {
	given := func(payload proto.Message) proto.Message {
		step := txn.Step{Concern: "c", Key: "k", Command: "Do", Access: rkcyv1.Access_ACCESS_WRITE, Payload: payload}
		encoded, err := new(Arena).EncodeStep(&rkcyv1.Step{}, &step, false)
		if err != nil {
			t.Fatal(err)
		}
		return codec.Clone(encoded)
	}
	if given(&rkcyv1.StepList{Steps: []*rkcyv1.Step{nil}}).(*rkcyv1.StepList).GetSteps()[0] == nil {
		t.Error("an element of a list is nil")
	}
	if given(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{}}).(*rkcyv1.ProcessRecord).GetMarker() == nil {
		t.Error("the member of a oneof is nil")
	}
}

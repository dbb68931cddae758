package push

import (
	"testing"

	"google.golang.org/protobuf/types/known/anypb"
)

func TestBasesAreSharedAndBounded(t *testing.T) {
	var bs bases
	response := &anypb.Any{Value: make([]byte, maxBasesBytes/2)}
	first, same := bs.acquire([32]byte{1}, response), bs.acquire([32]byte{1}, response)
	second := bs.acquire([32]byte{2}, response)
	bs.release(same)
	if bs.responseOf(first) == nil {
		t.Error("a response is forgotten although a client has it, and there is room")
	}
	third := bs.acquire([32]byte{3}, response)
	if bs.responseOf(first) != nil || bs.responseOf(second) == nil || bs.bytes != maxBasesBytes {
		t.Errorf("%d bytes are kept; want all but the oldest response", bs.bytes)
	}
	for _, b := range []*base{first, second, third} {
		bs.release(b)
	}
	if bs.bytes != 0 || len(bs.bySum) != 0 {
		t.Errorf("%d bytes are kept without clients", bs.bytes)
	}
}

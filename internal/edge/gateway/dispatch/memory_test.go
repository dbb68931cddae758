package dispatch

import (
	"slices"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

func TestRequestCountsByItsDecodedSize(t *testing.T) {
	const items = 10_000
	in := &rpgv1.TradeRequest{Lhs: &rpgv1.TradeSide{Items: slices.Repeat([]*rpgv1.Item{{}}, items)}}
	for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
		body, err := encodeBody(codec, in, nil)
		if err != nil {
			t.Fatal(err)
		}
		if n := requestBytes(&Method{Input: in.ProtoReflect().Type()}, codec, body); n < items*ValueBytes {
			t.Errorf("%v: %d empty items count as %d bytes", codec, items, n)
		}
	}
}

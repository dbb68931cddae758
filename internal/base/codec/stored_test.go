package codec_test

import (
	"math/rand/v2"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

func TestUnmarshalStoredMissesNoUnknownField(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	counts := map[bool]int{}
	for range 2000 {
		raw := randomFields(random, shapesType, 0)
		allKnown, err := codec.UnmarshalStored(raw, &shapes{})
		if err != nil {
			continue
		}
		counts[allKnown]++
		if allKnown && codec.Scan(shapesType, raw).Unknown() {
			t.Fatalf("the unknown field of %x is not reported", raw)
		}
	}
	if counts[true] < 100 || counts[false] < 100 {
		t.Errorf("the inputs do not cover both answers: %v", counts)
	}
}

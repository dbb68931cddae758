package difference

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func roundTrip(t *testing.T, before, after []byte) (size int) {
	t.Helper()
	d := Between(before, after)
	if got, err := Apply(before, d); err != nil || !bytes.Equal(got, after) {
		t.Fatalf("from %q to %q: got %q, %v", before, after, got, err)
	}
	return proto.Size(d)
}

func TestChangeOfOneRowIsSmall(t *testing.T) {
	var rows [][]byte
	for i := range 1000 {
		rows = append(rows, fmt.Appendf(nil, "seat %d of the same long event, still free;", i))
	}
	other := []byte("seat 500 of the same long event, taken by Ann;")
	for name, after := range map[string][][]byte{
		"changed":  slices.Replace(slices.Clone(rows), 500, 501, other),
		"inserted": slices.Insert(slices.Clone(rows), 0, other),
		"removed":  slices.Delete(slices.Clone(rows), 300, 301),
		"moved":    slices.Concat(rows[900:901], rows[:900], rows[901:]),
	} {
		if size := roundTrip(t, slices.Concat(rows...), slices.Concat(after...)); size > 150 {
			t.Errorf("a row has been %s: %d bytes", name, size)
		}
	}
}

func TestRandomEditsRoundTrip(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) (out []byte) {
		for range random.IntN(n) {
			out = append(out, "aaab"[random.IntN(4)])
		}
		return out
	}
	for range 2000 {
		before := text(200)
		var after []byte
		for range random.IntN(4) {
			from := random.IntN(len(before) + 1)
			after = slices.Concat(after, text(5), before[from:][:random.IntN(len(before)-from+1)])
		}
		roundTrip(t, before, after)
	}
}

func TestDifferenceThatDoesNotFitIsRefused(t *testing.T) {
	for _, p := range []*edgev1.Difference_Piece{{Offset: 4}, {Length: 4}, {Offset: 1<<32 - 1, Length: 2}} {
		if _, err := Apply([]byte("abc"), &edgev1.Difference{Pieces: []*edgev1.Difference_Piece{p}}); err == nil {
			t.Errorf("%v is accepted", p)
		}
	}
}

package idempotency

import (
	"bytes"
	"math/rand/v2"
	"strconv"
	"testing"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestIndexFindsTheNewestItemThatIsLeft(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	x := newIndex()
	var queue []indexItem
	for round := range 60 {
		// The queue grows and shrinks by turns, and repeats keys as redrives do.
		for range random.IntN(1 + 3000*(round/10%2)) {
			item := indexItem{digest: DigestOf(strconv.Itoa(random.IntN(4000))), block: random.Uint32()}
			queue = append(queue, item)
			x.add(&item.digest, item.block)
		}
		n := random.IntN(len(queue)/2 + 2)
		n = min(n, len(queue))
		queue = queue[n:]
		x.drop(n)

		want := map[Digest]uint32{}
		for _, item := range queue {
			want[item.digest] = item.block
		}
		for key := range 4000 {
			d := DigestOf(strconv.Itoa(key))
			wantBlock, wantFound := want[d]
			if block, found := x.find(&d); block != wantBlock || found != wantFound || x.len() != len(queue) {
				t.Fatalf("round %d: key %d is in block %d (%v), want %d (%v)", round, key, block, found, wantBlock, wantFound)
			}
		}
	}
}

func TestIndexReleasesTheMemoryOfABurst(t *testing.T) {
	x := newIndex()
	for key := range 100_000 {
		x.add(new(DigestOf(strconv.Itoa(key))), 0)
	}
	for range 100 {
		x.drop(1000)
	}
	if len(x.items) > 16_384 {
		t.Errorf("an empty index has room for %d items", len(x.items))
	}
}

func TestRecordsOfAnySizeCanBeRead(t *testing.T) {
	var b Builder
	for _, size := range []int{0, 1, 100, 120, 125, 130, 1<<14 - 30, 1<<14 - 10, 1 << 14} {
		want := &rkcyv1.IdempotencyRecord{Key: "k", Fingerprint: []byte{1}, Signature: []byte{2}, Redrive: uint32(size % 2)}
		want.Outcome = &rkcyv1.Response{Value: bytes.Repeat([]byte{'x'}, size), Attempts: 1}
		outcome, _ := proto.Marshal(want.Outcome)
		b.Add(DigestOf("k"), want, outcome)
		if got, err := Records(b.Finish(0)); err != nil || len(got) != 1 || !proto.Equal(got[0], want) {
			t.Errorf("a value of %d bytes: got %d records, or other contents: %v", size, len(got), err)
		}
	}
}

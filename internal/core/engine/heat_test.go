package engine

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// manyWrites is far more writes than an instance needs to be hot.
const manyWrites = 256

// heatUp makes the engine believe that an instance has been written n times.
func (e *Engine) heatUp(concern, key string, n int) {
	for range n {
		e.env.heat.count(&rkcyv1.Step{Concern: concern, Key: key})
	}
}

// counted counts a call on each key, and returns the calls.
func (h *heat) counted(access rkcyv1.Access, keys ...string) (calls []*rkcyv1.Step) {
	for i, key := range keys {
		calls = append(calls, &rkcyv1.Step{Concern: "thing", Key: key, Access: access})
		h.count(calls[i])
	}
	return calls
}

func TestHotHintsComeLast(t *testing.T) {
	var h heat
	for i := range 4 * manyWrites {
		h.counted(rkcyv1.Access_ACCESS_WRITE, "hottest", strconv.Itoa(i))
		h.counted(rkcyv1.Access_ACCESS_READ, "read")
		if i%4 == 0 {
			h.counted(rkcyv1.Access_ACCESS_WRITE, "hot", "twin")
		}
	}
	for _, c := range []struct {
		keys, want string
		hot        uint32
	}{
		{keys: "hottest z hot a", want: "z a hot hottest", hot: 2},
		{keys: "hottest hot", want: "hot hottest", hot: 1},
		{keys: "twin hot", want: "twin hot"},
		{keys: "read z", want: "read z"},
	} {
		hints := h.counted(rkcyv1.Access_ACCESS_WRITE, strings.Fields(c.keys)...)
		hot := h.order(hints)
		var got []string
		for _, s := range hints {
			got = append(got, s.GetKey())
		}
		if strings.Join(got, " ") != c.want || hot != c.hot {
			t.Errorf("%s: %v with %d hot hints, want %s with %d", c.keys, got, hot, c.want, c.hot)
		}
	}
}

func TestUniformKeysAreRarelyHot(t *testing.T) {
	const trades = 20_000
	var h heat
	random, hot := rand.New(rand.NewPCG(1, 2)), 0
	for range trades {
		hot += int(h.order(h.counted(rkcyv1.Access_ACCESS_WRITE, strconv.Itoa(random.IntN(1000)), strconv.Itoa(random.IntN(1000)))))
	}
	if hot > trades/50 {
		t.Errorf("%d of %d trades have a hot hint", hot, trades)
	}
}

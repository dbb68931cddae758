package sketch

import (
	"strconv"
	"testing"
)

func TestSetGrowsWithoutFalseNegatives(t *testing.T) {
	const keys = 100_000
	var s, other BloomSet
	for i := range keys {
		if i%10 == 0 {
			other.Add(strconv.Itoa(i))
		} else {
			s.Add(strconv.Itoa(i))
		}
	}
	s.Merge(&other)
	positives := 0
	for i := range keys {
		if !s.MayContain(strconv.Itoa(i)) {
			t.Fatalf("key %d is missing", i)
		}
		if s.MayContain(strconv.Itoa(keys + i)) {
			positives++
		}
	}
	if positives > keys/200 || s.Bytes() > 6*keys {
		t.Errorf("%d false positives and %d bytes for %d keys", positives, s.Bytes(), keys)
	}
}

package processor

import "testing"

// A batch takes in so many records, and so many bytes.
func TestBatchIsFull(t *testing.T) {
	w := &worker{cfg: Config{BatchMax: 100}, engine: &engine{}}
	for _, c := range []struct {
		records, bytes int
		full           bool
	}{{99, 1000, false}, {100, 1000, true}, {3, batchBytes, true}} {
		w.built, w.builtBytes = c.records, c.bytes
		if w.isFull() != c.full {
			t.Errorf("%d records of %d bytes: full is %v", c.records, c.bytes, w.isFull())
		}
	}
}

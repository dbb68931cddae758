package processor

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// A batch takes in so many records, and so many bytes.
func TestBatchIsFull(t *testing.T) {
	w := &worker{cfg: Config{BatchMax: 100}, engine: newEngine(engineConfig{})}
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

// Duplicates leave nothing to commit. They must not keep the worker from taking in more until the next checkpoint.
func TestDuplicatesDoNotStayInBatch(t *testing.T) {
	w, _ := newCommittingWorker(t)
	w.built, w.builtBytes = w.cfg.BatchMax, batchBytes
	w.startCommit(false)
	if w.flight != nil || w.isFull() || !w.dirty {
		t.Errorf("in flight: %v, full: %v, a checkpoint will note their offsets: %v", w.flight != nil, w.isFull(), w.dirty)
	}
}

// Edges cannot keep a worker from its log, where markers and further visits wait.
func TestLogGoesBeforeSubmissions(t *testing.T) {
	w, _ := newCommittingWorker(t)
	const waiting = 5
	for range waiting {
		w.submissions <- []*submission{{record: record.Record{Value: make([]byte, submittedBytes/2)}, done: make(chan submitted, 1)}}
	}
	if _, err := w.poller.take(polled{more: true}); err != nil {
		t.Fatal(err)
	}
	for left := 20; left >= 0; left-- {
		w.poller.given <- polled{more: left > 0}
		if err := w.await(nil, false); err != nil || len(w.submissions) != waiting {
			t.Fatalf("%d submissions wait: %v", len(w.submissions), err)
		}
	}
	if err := w.await(nil, false); err != nil || len(w.submissions) != waiting-2 {
		t.Errorf("%d submissions wait after the log was read: %v", len(w.submissions), err)
	}
}

// A full batch sends even its own markers through the log. The hold that the next owner finds must have
// what the last visit wrote, not only the one before.
func TestFullBatchKeepsSecondVisit(t *testing.T) {
	for first, want := range map[string]int{"Append": 2, "Look": 1} {
		x := newTable(t)
		s := x.send(0, "alpha/k0 "+first, "beta/k0 Append <0", "alpha/k0 Append <1")
		x.work("alpha")
		x.work("beta")
		x.engines["alpha"].engine.outBytes = defaultRecordBytes - 1
		x.work("alpha")
		x.takeOver("alpha")
		x.rest()
		x.wantPaths(s, want, "alpha/k0")
		x.wantFree()
	}
}

package engine

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// warmCopyOf returns a copy that has read the given storage records, which start at offset 0.
func warmCopyOf(t *testing.T, def rkcyimpl.Concern, records []logrecord.Record) *WarmCopy {
	t.Helper()
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	w := NewWarmCopy(logrecord.TopicPartition{}, &Concern{Model: set}, logrecord.AppliedOffset{})
	for _, rec := range records {
		if err := w.AddChange(rec); err != nil {
			t.Fatal(err)
		}
	}
	return w
}

func catchUpWith(w *WarmCopy, log []logrecord.Record) error {
	br := &simBrokers{log: map[logrecord.TopicPartition][]logrecord.Record{{}: log}}
	return w.CatchUpChanges(int64(len(log)), br.reader(logrecord.TopicPartition{}))
}

func TestWarmCopyRejectsChangedLog(t *testing.T) {
	log := changesOf(t, 0, "a", "b", "c", "d", "e")
	for _, test := range []struct {
		name string
		// use does something to a copy that has read the first three records.
		use  func(*WarmCopy) error
		want string
	}{
		{"unchanged", func(w *WarmCopy) error { return catchUpWith(w, log) }, ""},
		{"records deleted", func(w *WarmCopy) error { return w.AddChange(log[4]) }, "offsets 3 to 3 were deleted"},
		{"rewound", func(w *WarmCopy) error { return w.AddChange(log[2]) }, "has gone back"},
		{"truncated", func(w *WarmCopy) error { return catchUpWith(w, log[:2]) }, "ends at offset 2"},
		{"truncated and grown again", func(w *WarmCopy) error { return catchUpWith(w, changesOf(t, 0, "a", "b", "x", "d")) },
			"another record at offset 2"},
		{"database has other changes", func(w *WarmCopy) error { return w.Advance(logrecord.AppliedOffset{Next: 2, Number: 4}) },
			"the database has change 4"},
		{"database is ahead", func(w *WarmCopy) error { return w.Advance(logrecord.AppliedOffset{Next: 3, Number: 4}) }, ""},
		{"invalid change", func(w *WarmCopy) error {
			return w.AddChange(logrecord.Record{Offset: 3, Sequence: 4, Value: []byte{0xff}})
		}, "not a change"},
		{"invalid state", func(w *WarmCopy) error { return w.AddState(logrecord.Record{Value: []byte{0xff}}) }, "state record"},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := warmCopyOf(t, enginetest.ListDefinition("list"), log[:3])
			err := test.use(w)
			if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
				t.Fatalf("got %v, want %q", err, test.want)
			}
			if later := catchUpWith(w, log); (later == nil) != (err == nil) {
				t.Errorf("a takeover after the error %v returned %v", err, later)
			}
		})
	}
}

func TestWarmCopyEvictsOnlyWhatTheDatabaseHas(t *testing.T) {
	log := append(changesOf(t, 0, "a", "b", "c"), logrecord.Record{Offset: 3, Sequence: 4, Value: marshal(&rkcyv1.Change{Key: "b"})})
	for _, test := range []struct {
		name    string
		applied int64
		limit   int64
		want    string
	}{
		{"nothing applied", 0, 0, "abc"},
		{"deletion not applied", 3, 0, "b"},
		{"all applied", 4, 1 << 20, "ac"},
		{"room for one", 4, 400, "c"},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := warmCopyOf(t, enginetest.ListDefinition("list"), log)
			if err := w.Advance(logrecord.AppliedOffset{Next: test.applied, Number: uint64(test.applied)}); err != nil {
				t.Fatal(err)
			}
			w.Trim(test.limit)
			got := ""
			for _, key := range []string{"a", "b", "c"} {
				if instance := w.r.p.instances.Peek(key); instance != nil {
					got += key
					if (instance.GetVersion() == 0) != (key == "b") {
						t.Errorf("%s has version %d", key, instance.GetVersion())
					}
				}
			}
			if got != test.want {
				t.Errorf("the copy has %q, want %q", got, test.want)
			}
		})
	}
}

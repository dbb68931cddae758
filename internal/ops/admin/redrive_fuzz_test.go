package admin

import (
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// FuzzDeadLetterLog checks that a redrive of any dead letter sends only valid records, and only to
// existing partitions.
func FuzzDeadLetterLog(f *testing.F) {
	for _, pattern := range []string{"dead_letter*.pb", "process*.pb"} {
		files, err := filepath.Glob("../../../internal/core/engine/testdata/wire/" + pattern)
		if err != nil || len(files) == 0 {
			f.Fatalf("no recordings: %v", err)
		}
		for _, file := range files {
			raw, err := os.ReadFile(file)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(raw)
			for disposition := range rkcyv1.Disposition_name {
				q, err := proto.Marshal(&rkcyv1.DeadLetter{
					Disposition: rkcyv1.Disposition(disposition), Value: raw, Key: []byte("k"),
					Topic: "rkcy.game.test.alpha.process.0002",
				})
				if err != nil {
					f.Fatal(err)
				}
				f.Add(q)
			}
		}
	}
	own, err := proto.Marshal(abortedLetter(transaction(0, "alpha/a", "beta/b")))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(own)
	f.Fuzz(func(t *testing.T, value []byte) {
		l, p := emptyLog(), testPlan()
		for offset := range int64(2) {
			l.add(logrecord.Record{Topic: "rkcy.game.test.alpha.dead-letter.0001", Offset: offset, Value: value})
		}
		for _, r := range l.letters {
			s, refusal := p.prepare(r)
			if refusal != nil {
				continue
			}
			if len(s.records) == 0 {
				t.Error("nothing is sent")
			}
			for _, out := range s.records {
				if out.Partition < 0 || out.Partition >= 4 {
					t.Errorf("goes to %s[%d]", out.Topic, out.Partition)
				}
				pr := &rkcyv1.ProcessRecord{}
				if err := proto.Unmarshal(out.Value, pr); err != nil {
					t.Error(err)
				}
				if v := pr.GetVisit(); v != nil && txnstate.CheckVisit(v) != nil {
					t.Errorf("%v would become a dead letter again: %v", v, txnstate.CheckVisit(v))
				}
			}
		}
	})
}

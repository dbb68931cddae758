package engine

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// FuzzRestore restores a partition from arbitrary state and storage records. The restorer must
// either reject them or produce a partition that runs without a panic.
func FuzzRestore(f *testing.F) {
	files, err := filepath.Glob(filepath.Join(wireDir, "state.*.pb"))
	if err != nil || len(files) == 0 {
		f.Fatalf("no recordings: %v", err)
	}
	change, err := os.ReadFile(filepath.Join(wireDir, "change.pb"))
	if err != nil {
		f.Fatal(err)
	}
	for _, file := range files {
		state, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add([]byte("key"), state, change)
		f.Add([]byte(statelog.KeySnapshot), state, change[:len(change)/2])
	}
	id := txn.NewID()
	for _, p := range []*rkcyv1.SuspendedVisit{
		{Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:]}, Visit: 7}, Key: "k0"},
		{Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:], Call: &rkcyv1.Step{Function: scriptName}}}, DueMs: 1},
		{Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:]}}, Stuck: true, Placeholder: true},
	} {
		raw, err := proto.Marshal(&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: p}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add([]byte(statelog.VisitKey(statelog.KindLock, id, 1, 0)), raw, []byte(nil))
	}
	f.Fuzz(func(t *testing.T, key, state, change []byte) {
		set, err := datamodel.New(enginetest.ListDefinition("alpha"))
		if err != nil {
			t.Fatal(err)
		}
		tp := logrecord.TopicPartition{Topic: processTopic("alpha")}
		served := &Concern{Model: set, Topics: Topics{Process: tp.Topic, State: "state", Storage: "storage", DeadLetter: "error"}}
		e := New(Config{
			Sequencer: saga.Driver{}, Concerns: map[string]*Concern{tp.Topic: served}, ResponseTopic: "response",
			Router: fixedRoute{}, UnflushedBytes: 1 << 20, StateRecords: 10,
			Logger: slog.New(slog.DiscardHandler),
		})
		r := newRestorer(newPartition(tp, served), 0)
		if r.AddState(logrecord.Record{Key: key, Value: state}) != nil ||
			len(change) > 0 && r.AddChange(logrecord.Record{Key: []byte("k"), Value: change}) != nil {
			return
		}
		r.finish(e, 0)
		for turn := range int64(3) {
			e.beginLoaded(time.UnixMilli(1+turn<<40), nil, testDatabase{})
			e.tick()
			e.finish(true)
			e.commit()
			e.env.recordStorageEnds(map[logrecord.TopicPartition]int64{{Topic: "state"}: turn, {Topic: "storage"}: turn})
		}
	})
}

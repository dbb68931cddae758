package meter

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// batchesPerCut is the number of batches that are flushed together, and then form a cut.
const batchesPerCut = 16

// storeTrades takes the changes of hot trades from the flush to the rows that a database gets. It leaves out the Kafka
// client, and the encoding of instances for PostgreSQL.
func storeTrades(begin, end func()) (int, error) {
	w := hotTrades()
	w.WarmUp, w.Measured = 2*batchesPerCut, 2*batchesPerCut
	var changes [][]logrecord.Record
	_, err := Run(w, Hooks{Committed: func(b *engine.Batch) { changes = append(changes, cloneRecords(b.Changes)) }})
	if err != nil {
		return 0, err
	}
	cuts := slices.Collect(slices.Chunk(changes, batchesPerCut))
	frontiers, err := frontiersOf(cuts)
	if err != nil {
		return 0, err
	}
	s := storageWorker{collector: consistentcut.NewCollector(storageapi.Position{}, 0)}
	for i, cut := range cuts {
		if i == w.WarmUp/batchesPerCut {
			s.keys = 0
			begin()
		}
		err = errors.Join(err, s.store(cut, frontiers[i]))
	}
	end()
	trades := w.Measured * w.BatchSize
	return trades, errors.Join(err, expect("idempotency keys in the history", s.keys, trades))
}

func cloneRecords(records []logrecord.Record) []logrecord.Record {
	records = slices.Clone(records)
	for i := range records {
		records[i].Key, records[i].Value = bytes.Clone(records[i].Key), bytes.Clone(records[i].Value)
	}
	return records
}

func storagePartition(r *logrecord.Record) storageapi.Partition {
	return storageapi.Partition{Concern: strings.TrimSuffix(r.Topic, storageSuffix), Partition: r.Partition}
}

// frontiersOf returns the frontier at the end of each cut. Its cut number excludes no change.
func frontiersOf(cuts [][][]logrecord.Record) (frontiers []*consistentcut.Frontier, _ error) {
	for _, cut := range cuts {
		state := &rkcyv1.Frontier{Next: math.MaxInt32, CutNumber: math.MaxInt32}
		for _, records := range logrecord.ByPartition(cut) {
			last := records[len(records)-1]
			report := &rkcyv1.PartitionReport{Concern: storagePartition(last).Concern, Partition: last.Partition, Changes: last.Sequence}
			state.Partitions = append(state.Partitions, &rkcyv1.FrontierPartition{Report: report})
		}
		f, err := consistentcut.Decode(encode(state))
		if err != nil {
			return nil, err
		}
		frontiers = append(frontiers, f)
	}
	return frontiers, nil
}

// storageWorker has the memory that a committer and a storage worker keep between cuts.
type storageWorker struct {
	collector *consistentcut.Collector
	flushed   []byte
	polled    []logrecord.Record
	// offset is that of the next record. The partitions share the offsets, because those need only rise.
	offset int64
	// keys counts the idempotency keys in the rows of the history.
	keys    int
	records bytes.Buffer
}

func (s *storageWorker) store(batches [][]logrecord.Record, at *consistentcut.Frontier) error {
	if s.flushed == nil {
		s.flushed = make([]byte, 0, 4<<20)
	}
	s.collector.Begin(at)
	for _, r := range logrecord.AggregateChangesIn(s.flushed, batches...) {
		r.Offset = s.offset
		s.offset++
		p := storagePartition(&r)
		s.polled = r.SplitTo(s.polled[:0])
		for i := range s.polled {
			if _, err := s.collector.Add(p, &s.polled[i]); err != nil {
				return err
			}
		}
	}
	cut, _ := s.collector.Finish()
	var blocks []*rkcyv1.OutcomeBlock
	for _, b := range cut {
		for _, change := range b.Changes {
			if change.GetOutcomes() != nil {
				blocks = append(blocks, change.GetOutcomes())
			}
		}
	}
	s.records.Reset()
	rows, err := history.Rows(blocks, &s.records)
	for _, row := range rows {
		s.keys += len(row.Hashes)
	}
	return err
}

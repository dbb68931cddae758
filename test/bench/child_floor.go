package main

import (
	"context"
	"errors"
	"os"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// The "bare commit" baseline, called the floor in this package, measures the minimum cost of one
// visit through Kafka. A worker reads requests from one topic, appends one journal record per
// batch, and writes the responses to another topic. It keeps no state, and does no locking, storage
// or protobuf encoding.

const (
	floorTopic     = "bench.floor.process"
	floorJournal   = "bench.floor.journal"
	floorResponses = "bench.floor.response"
	// floorBytes is the size of a record.
	floorBytes = 200
)

type floorConfig struct {
	Bootstrap  string `json:"bootstrap"`
	Partitions int    `json:"partitions"`
}

// runFloor runs the worker of the bare commit baseline. It is called in a child process.
func runFloor(ctx context.Context, cfg floorConfig) error {
	heap.Tune(0)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	log := kafka.Config{Bootstrap: cfg.Bootstrap, ClientID: "floor"}
	p, err := kafka.NewProducer(log)
	if err != nil {
		return err
	}
	defer p.Close()
	journal, err := journal.Acquire(ctx, log, p, record.TopicPartition{Topic: floorJournal})
	if err != nil {
		return err
	}
	from := map[record.TopicPartition]int64{}
	for i := range cfg.Partitions {
		from[record.TopicPartition{Topic: floorTopic, Partition: int32(i)}] = 0 //nolint:gosec // the value is too small to overflow
	}
	done := make(chan error, 1)
	go func() {
		done <- log.Live(ctx, from, nil, func(requests []record.Record) error {
			answers := make([]record.Record, len(requests))
			commit := make([]byte, 0, len(requests)*floorBytes)
			for i, r := range requests {
				commit = append(commit, r.Value...)
				answers[i] = record.Record{Topic: floorResponses, Value: r.Value, Aggregatable: true}
			}
			if _, err := journal.Append(ctx, commit); err != nil {
				return err
			}
			p.Deliver(ctx, record.Aggregate(answers))
			return nil
		})

	}()
	err = serveChild(os.Stdin, os.Stdout, struct{}{}, childHooks{})
	stop()
	if ended := <-done; !errors.Is(ended, context.Canceled) {
		err = errors.Join(err, ended)
	}
	return err
}

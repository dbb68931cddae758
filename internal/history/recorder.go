package history

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// Config configures a Recorder. All but SessionTimeout is needed.
type Config struct {
	Log kafka.Config
	// Topic is the response topic, and Group that of the recorders of the platform.
	Topic, Group string
	Table        *Table
	// Keep is how long transactions are kept, from their submission on.
	Keep           time.Duration
	SessionTimeout time.Duration
	Logger         *slog.Logger
}

const (
	// linger is how long entries are collected, and most how many: few large transactions cost
	// the database much less than many small ones.
	linger = time.Second
	most   = 20_000
	// mostBytes bounds what is collected.
	mostBytes = 32 << 20
	// dropInterval is how often is looked for days that are too old.
	dropInterval = time.Hour
	// writeTimeout bounds a transaction of the database.
	writeTimeout = 30 * time.Second
)

// Recorder writes what the response topic has into the table. Several share the partitions.
type Recorder struct {
	cfg Config
	// given are partitions that are to be started, and read what was read of the others and is
	// in list.
	given   []kafka.TopicPartition
	read    map[int32]span
	list    []recorded
	bytes   int
	dropped time.Time
}

// NewRecorder returns a recorder. Run starts it.
func NewRecorder(cfg Config) *Recorder { return &Recorder{cfg: cfg} }

// Assigned implements kafka.Listener.
func (r *Recorder) Assigned(tps []kafka.TopicPartition) { r.given = append(r.given, tps...) }

// Revoked implements kafka.Listener. What was read and not written is read by the next owner.
func (r *Recorder) Revoked([]kafka.TopicPartition, bool) { r.forget() }

func (r *Recorder) forget() {
	r.given, r.read, r.list, r.bytes = nil, map[int32]span{}, nil, 0
}

// Run records until ctx ends, and returns an error when something failed. It may be called again
// then, and goes on where it was. While the database is away it waits, and is no member of the
// group.
func (r *Recorder) Run(ctx context.Context) error {
	for told := false; ; {
		err := r.cfg.Table.pool.Ping(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // it has ended
		}
		if !told {
			r.cfg.Logger.Warn("ended transactions cannot be recorded while the database is away; they follow later")
			told = true
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(linger):
		}
	}
	r.forget()
	log := r.cfg.Log
	log.Extra = maps.Clone(log.Extra)
	if log.Extra == nil {
		log.Extra = map[string]string{}
	}
	// Brokers answer once there is much to read: nobody waits for it.
	log.Extra["fetch.min.bytes"], log.Extra["fetch.wait.max.ms"] = "1048576", "500"
	group, err := kafka.NewGroup(log, kafka.GroupConfig{Group: r.cfg.Group, Topics: []string{r.cfg.Topic}, SessionTimeout: r.cfg.SessionTimeout}, r)
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	for ctx.Err() == nil {
		if err := r.turn(ctx, group); err != nil && ctx.Err() == nil {
			return errors.Join(fmt.Errorf("history: %w", err), group.Close())
		}
	}
	return group.Close()
}

// turn collects entries and writes them.
func (r *Recorder) turn(ctx context.Context, group *kafka.Group) error {
	if err := r.drop(ctx); err != nil {
		return err
	}
	for until := time.Now().Add(linger); time.Now().Before(until) && len(r.list) < most && r.bytes < mostBytes && ctx.Err() == nil; {
		records, err := group.Poll(ctx, blockEntries, time.Until(until))
		if err != nil {
			return err
		}
		if err := r.start(ctx, group); err != nil {
			return err
		}
		r.take(records)
	}
	read, offsets := map[int32]span{}, map[kafka.TopicPartition]kafka.Position{}
	for partition, s := range r.read {
		if s.next != s.from {
			read[partition], offsets[kafka.TopicPartition{Topic: r.cfg.Topic, Partition: partition}] = s, kafka.Position{Offset: s.next, Note: "recorded"}
		}
	}
	if len(read) == 0 {
		return nil
	}
	writing, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	if err := r.cfg.Table.write(writing, r.list, read); err != nil {
		return err
	}
	for partition, s := range read {
		r.read[partition] = span{s.next, s.next}
	}
	clear(r.list)
	r.list, r.bytes = r.list[:0], 0
	// The table says where to go on; by these offsets records are deleted, and people see how far it is.
	if err := group.Commit(offsets); err != nil {
		r.cfg.Logger.Debug("the offsets of the history are not committed", "error", err)
	}
	return nil
}

func (r *Recorder) take(records []kafka.Record) {
	for i := range records {
		in := &records[i]
		s := r.read[in.Partition]
		r.read[in.Partition] = span{s.from, in.Next()}
		one, err := record(in.Value, in.Time)
		if errors.Is(err, errNoTransaction) {
			continue
		}
		if err != nil {
			r.cfg.Logger.Warn("a record of the response topic is no response and is not in the history", "partition", in.Partition, "offset", in.Offset, "error", err)
			continue
		}
		one.again = slices.ContainsFunc(in.Headers, func(h kafka.Header) bool { return h.Key == kafka.Again })
		r.list = append(r.list, one)
		r.bytes += len(one.response)
	}
}

// start begins to read partitions that were given.
func (r *Recorder) start(ctx context.Context, group *kafka.Group) error {
	if len(r.given) == 0 {
		return nil
	}
	partitions := make([]int32, len(r.given))
	for i, tp := range r.given {
		partitions[i] = tp.Partition
	}
	at, err := r.cfg.Table.next(ctx, partitions)
	if err != nil {
		return err
	}
	for _, tp := range r.given {
		from := at[tp.Partition]
		r.read[tp.Partition] = span{from, from}
		if err := group.Start(tp, from); err != nil { // the first record that there is, if that is gone
			return err
		}
	}
	r.given = nil
	return nil
}

// drop removes what is too old.
func (r *Recorder) drop(ctx context.Context) error {
	now := time.Now()
	if now.Sub(r.dropped) < dropInterval {
		return nil
	}
	r.dropped = now
	return r.cfg.Table.Drop(ctx, now.Add(-r.cfg.Keep))
}

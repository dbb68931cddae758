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
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Config configures a Recorder. All fields except SessionTimeout are required.
type Config struct {
	Log kafka.Config
	// Topic is the response topic.
	Topic string
	// Group is the consumer group of the platform's recorders.
	Group string
	// Partitions is the published number of partitions of Topic. If it is 0, all partitions are read.
	Partitions int32
	Table      *Table
	// Keep is the retention time of transactions in the table.
	Keep           time.Duration
	SessionTimeout time.Duration
	Logger         *slog.Logger
}

const (
	// linger and maxEntries limit the time and the number of entries collected for one write. A few large
	// database transactions cost much less than many small ones.
	linger     = time.Second
	maxEntries = 20_000
	// maxBytes limits the bytes collected for one write.
	maxBytes = 32 << 20
	// dropInterval is the interval between deletions of expired rows.
	dropInterval = time.Hour
	// writeTimeout bounds a database transaction.
	writeTimeout = 30 * time.Second
)

// Recorder copies the response topic into the table. Several recorders share the partitions as a
// consumer group.
type Recorder struct {
	cfg Config
	// assigned lists the partitions that are assigned but not yet started.
	assigned []record.TopicPartition
	// read holds, for each started partition, the range of offsets that has been read but not yet
	// written.
	read map[int32]span
	// reached holds the highest offset that each started partition has reached. Reading can return to the
	// beginning of the log, when the topic is recreated or when the client library resets an offset late.
	reached  map[int32]int64
	list     []pendingEntry
	bytes    int
	lastDrop time.Time
}

// NewRecorder returns a recorder. Run starts it.
func NewRecorder(cfg Config) *Recorder { return &Recorder{cfg: cfg} }

// Assigned implements kafka.Listener.
func (r *Recorder) Assigned(tps []record.TopicPartition) { r.assigned = append(r.assigned, tps...) }

// Revoked implements kafka.Listener. It discards unwritten entries, which the next owner reads
// again.
func (r *Recorder) Revoked([]record.TopicPartition, bool) { r.forget() }

func (r *Recorder) forget() {
	r.assigned, r.read, r.reached, r.list, r.bytes = nil, map[int32]span{}, map[int32]int64{}, nil, 0
}

// Run records transactions until ctx is done or an error occurs. After an error it may be called
// again, and resumes from the offsets stored in the database. It does not join the consumer group
// until the database is reachable.
func (r *Recorder) Run(ctx context.Context) error {
	for logged := false; ; {
		err := r.cfg.Table.pool.Ping(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // cancellation by the caller is not an error
		}
		if !logged {
			r.cfg.Logger.Warn("the database is unavailable; the transaction history will catch up when it returns")
			logged = true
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
	// Latency does not matter here, so let the brokers accumulate large fetches.
	log.Extra["fetch.min.bytes"], log.Extra["fetch.wait.max.ms"] = "1048576", "500"
	group, err := kafka.NewGroup(log, kafka.GroupConfig{
		Group: r.cfg.Group, Topics: []string{r.cfg.Topic}, Partitions: map[string]int32{r.cfg.Topic: r.cfg.Partitions}, SessionTimeout: r.cfg.SessionTimeout,
	}, r)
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

// turn collects one batch of entries and writes it.
func (r *Recorder) turn(ctx context.Context, group *kafka.Group) error {
	if err := r.drop(ctx); err != nil {
		return err
	}
	for until := time.Now().Add(linger); time.Now().Before(until) && len(r.list) < maxEntries && r.bytes < maxBytes && ctx.Err() == nil; {
		records, err := group.Poll(ctx, blockEntries, time.Until(until))
		if err != nil {
			return err
		}
		if err := r.start(ctx, group); err != nil {
			return err
		}
		r.take(records)
	}
	read, offsets := map[int32]span{}, map[record.TopicPartition]kafka.Position{}
	for partition, s := range r.read {
		if s.next != s.from {
			read[partition], offsets[record.TopicPartition{Topic: r.cfg.Topic, Partition: partition}] = s, kafka.Position{Offset: s.next, Metadata: "recorded"}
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
	// Recording resumes from the offsets in the database. The group offsets serve only for log
	// retention and lag monitoring.
	if err := group.Commit(offsets); err != nil {
		r.cfg.Logger.Debug("cannot commit the history's group offsets", "error", err)
	}
	return nil
}

func (r *Recorder) take(records []record.Record) {
	for i := range records {
		in := &records[i]
		s := r.read[in.Partition]
		r.read[in.Partition] = span{s.from, in.Next()}
		r.reached[in.Partition] = max(r.reached[in.Partition], s.next)
		one, err := entryOf(in.Value, in.Time)
		if errors.Is(err, errNoTransaction) {
			continue
		}
		if err != nil {
			r.cfg.Logger.Warn("omitting a malformed response from the history", "partition", in.Partition, "offset", in.Offset, "error", err)
			continue
		}
		one.resent = in.Offset < r.reached[in.Partition] || slices.ContainsFunc(in.Headers, func(h record.Header) bool { return h.Key == record.Again })
		r.list = append(r.list, one)
		r.bytes += len(one.response)
	}
}

// start starts reading the newly assigned partitions at their stored offsets.
func (r *Recorder) start(ctx context.Context, group *kafka.Group) error {
	if len(r.assigned) == 0 {
		return nil
	}
	partitions := make([]int32, len(r.assigned))
	for i, tp := range r.assigned {
		partitions[i] = tp.Partition
	}
	at, err := r.cfg.Table.next(ctx, partitions)
	if err != nil {
		return err
	}
	for _, tp := range r.assigned {
		from := at[tp.Partition]
		r.read[tp.Partition] = span{from, from}
		if err := group.Start(tp, from); err != nil { // if that offset has been deleted, reading starts at the earliest record
			return err
		}
	}
	r.assigned = nil
	return nil
}

// drop deletes expired rows, at most once per dropInterval.
func (r *Recorder) drop(ctx context.Context) error {
	now := time.Now()
	if now.Sub(r.lastDrop) < dropInterval {
		return nil
	}
	r.lastDrop = now
	return r.cfg.Table.Drop(ctx, now.Add(-r.cfg.Keep))
}

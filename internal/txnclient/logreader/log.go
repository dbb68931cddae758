package logreader

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// ClockSkew is the largest tolerated difference between the clocks of edges and processors. A
// search for a transaction starts this long before the timestamp in its ID.
const ClockSkew = time.Minute

// Offsets holds an offset for each of several partitions.
type Offsets = map[logrecord.TopicPartition]int64

// Log provides access to a platform's topics. Its methods must be safe for concurrent use.
type Log interface {
	// Layout returns the current topics. It returns the same pointer until the platform's
	// configuration changes.
	Layout() *Layout
	// Applied returns every storage partition, including those of retired generations, with a lower bound for
	// the offset up to which the primary database has applied it.
	Applied(ctx context.Context) (Offsets, error)
	// Start returns the offset of the oldest retained record of each partition.
	Start(ctx context.Context, tps []logrecord.TopicPartition) (Offsets, error)
	// End returns the offset after the last record of each partition.
	End(ctx context.Context, tps []logrecord.TopicPartition) (Offsets, error)
	// Since returns the offset of each partition's first record that is not older than the given
	// time, or the partition's end offset if there is no such record.
	Since(ctx context.Context, tps []logrecord.TopicPartition, at time.Time) (Offsets, error)
	// Read calls fn with batches of records, in order within each partition, until every partition
	// has reached its end offset (until). The batches may include later records. If a start offset
	// (from) has been deleted, Read begins at the oldest record of that partition. Read returns nil
	// if ctx is done.
	Read(ctx context.Context, from, until Offsets, fn func([]logrecord.Record) error) error
	// Follow is like Read, but waits for new records. It returns nil as soon as the given layout is
	// no longer the current one, which may be immediately.
	Follow(ctx context.Context, layout *Layout, from Offsets, fn func([]logrecord.Record) error) error
}

// Kind is the purpose of a topic.
type Kind int

// The kinds of topics that have records about transactions, in the order in which a transaction
// passes through them.
const (
	KindProcess Kind = iota + 1
	KindState
	KindStorage
	KindDeadLetter
	KindResponse
)

// Topic describes a topic that has records about transactions.
type Topic struct {
	Name string
	Kind Kind
	// Concern is empty for the response topic.
	Concern    string
	Partitions int32
	// Partitioner maps the keys of the Concern to partitions.
	Partitioner logrecord.Partitioner
}

// Layout lists the topics of one version of a platform's configuration. It is immutable.
type Layout struct {
	topics []Topic
	byName map[string]Topic
	// Retired lists the storage topics of earlier generations, which may have been deleted.
	Retired []Retired
	// CutTopic names the topic of cut reports, which has one partition. It is not among the other topics, because it
	// has no records of transactions.
	CutTopic string
	// ConfigTopic names the topic of the config Concerns, of which the same is true.
	ConfigTopic string
}

// Retired is the storage topic of a generation that a repartitioning has replaced at the time Until.
type Retired struct {
	Name       string
	Partitions int32
	Until      time.Time
}

// hasLostGeneration reports whether a storage topic that was still in use at the given time is not among the existing
// partitions.
func (l *Layout) hasLostGeneration(existing Offsets, at time.Time) bool {
	return slices.ContainsFunc(l.Retired, func(r Retired) bool {
		_, exists := existing[logrecord.TopicPartition{Topic: r.Name}]
		return !exists && !r.Until.Before(at)
	})
}

// NewLayout returns a layout with the given topics.
func NewLayout(topics ...Topic) *Layout {
	l := &Layout{topics: topics, byName: map[string]Topic{}}
	for _, t := range topics {
		l.byName[t.Name] = t
	}
	return l
}

// Topic returns the topic with the given name, or the zero Topic if there is none.
func (l *Layout) Topic(name string) Topic { return l.byName[name] }

// Partitions returns the partitions of all topics of the given kinds, or of all topics if no kind
// is given.
func (l *Layout) Partitions(kinds ...Kind) (tps []logrecord.TopicPartition) {
	for _, t := range l.topics {
		if len(kinds) > 0 && !slices.Contains(kinds, t.Kind) {
			continue
		}
		for p := range t.Partitions {
			tps = append(tps, logrecord.TopicPartition{Topic: t.Name, Partition: p})
		}
	}
	return tps
}

// Location is the position of a record in the log. All records within one aggregated record have
// the same Location.
type Location struct {
	logrecord.TopicPartition
	Offset int64
}

// LocationOf returns the location of r.
func LocationOf(r *logrecord.Record) Location {
	return Location{logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset}
}

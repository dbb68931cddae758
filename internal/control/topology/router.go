package topology

import (
	"cmp"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Router maps instances to process topics and partitions. It implements txnstate.Router. All
// methods, including Update, are safe for concurrent use.
type Router struct {
	table atomic.Pointer[table]
}

type table struct {
	config   *rkcyv1.PlatformConfig
	names    Names
	concerns map[string]route
}

type route struct {
	topic       string
	partitions  int32
	partitioner logrecord.Partitioner
}

// NewRouter returns a router for a published configuration. The caller must not modify p
// afterwards.
func NewRouter(p *rkcyv1.PlatformConfig) *Router {
	r := &Router{}
	r.Update(p)
	return r
}

// Update switches the router to another version of the configuration.
func (r *Router) Update(p *rkcyv1.PlatformConfig) {
	t := &table{config: p, names: NewNames(p), concerns: map[string]route{}}
	for _, c := range p.GetConcerns() {
		t.concerns[c.GetName()] = route{
			topic: t.names.ProcessTopic(c.GetName()), partitions: c.GetPartitions(), partitioner: PartitionerOf(c),
		}
	}
	r.table.Store(t)
}

// Route returns the process topic and the partition of an instance. For an unknown Concern, it
// returns an error with code Unimplemented.
func (r *Router) Route(concern, key string) (topic string, partition int32, err error) {
	t := r.table.Load()
	to, ok := t.concerns[concern]
	if !ok {
		return "", 0, unknownConcern(t.config, concern)
	}
	return to.topic, to.partitioner.Partition(key, to.partitions), nil
}

// IdempotencyCoordinator returns the Concern whose partitions store idempotency records.
func (r *Router) IdempotencyCoordinator() string {
	return r.table.Load().config.GetIdempotencyCoordinator()
}

// Partitions returns a Concern's partition count, or 0 if the Concern is unknown.
func (r *Router) Partitions(concern string) int32 { return r.table.Load().concerns[concern].partitions }

// Partitioner returns the function that maps a Concern's keys to partitions, in every generation.
func (r *Router) Partitioner(concern string) logrecord.Partitioner {
	return r.table.Load().concerns[concern].partitioner
}

// RecordBytes returns the size limit of a transaction with its results.
func (r *Router) RecordBytes() int { return txnlimit.RecordBytes(MessageBytes(r.Config())) }

// Names returns the names of topics and groups.
func (r *Router) Names() Names { return r.table.Load().names }

// Config returns the current configuration. The caller must not modify it.
func (r *Router) Config() *rkcyv1.PlatformConfig { return r.table.Load().config }

// PartitionerOf returns the function that maps a published Concern's keys to partitions, in every generation.
func PartitionerOf(c *rkcyv1.ConcernConfig) logrecord.Partitioner {
	return logrecord.Partitioner(c.GetPartitionKey())
}

// WithoutPartitionKey returns the names of the application's Concerns and indexes that have no partition key. p may be nil.
func WithoutPartitionKey(p *rkcyv1.PlatformConfig) (names []string) {
	for _, c := range p.GetConcerns() {
		builtIn := strings.HasPrefix(c.GetName(), "rkcy_") // such as the state of jobs, which the application cannot change
		if PartitionerOf(c) == logrecord.NoPartitionKey && !builtIn {
			names = append(names, c.GetName())
		}
	}
	return names
}

// IsUndivided reports whether a published Concern has only ever had one partition. Every partition key then maps all
// its keys to partition 0, so its log does not depend on that choice.
func IsUndivided(c *rkcyv1.ConcernConfig) bool {
	return c.GetPartitions() == 1 && c.GetGeneration() == FirstGeneration
}

// CheckPartitionKey returns an error unless the log of a published Concern agrees with the given partition key.
func CheckPartitionKey(c *rkcyv1.ConcernConfig, part int32) error {
	if c.GetPartitionKey() == part || IsUndivided(c) {
		return nil
	}
	return fmt.Errorf("the partition key of %s cannot be changed from %v to %v, because its log has been divided into partitions; "+
		"use the release with the published definition, or start a new log with the command \"log recover\"",
		c.GetName(), PartitionerOf(c), logrecord.Partitioner(part))
}

// IdempotencyWindow returns how long the platform keeps idempotency records.
func IdempotencyWindow(p *rkcyv1.PlatformConfig) time.Duration {
	return cmp.Or(time.Duration(p.GetIdempotencyWindowMs())*time.Millisecond, defaults.IdempotencyWindow)
}

// MessageBytes returns the size of the largest message in the platform's topics.
func MessageBytes(p *rkcyv1.PlatformConfig) int {
	return cmp.Or(int(p.GetMaxMessageBytes()), defaults.MessageBytes)
}

// Values of the platform file's "routing".
const (
	RoutingDirect = "direct"
	RoutingLog    = "log"
)

// Routing returns the published routing as the platform file spells it.
func Routing(p *rkcyv1.PlatformConfig) string {
	if p.GetLogRouting() {
		return RoutingLog
	}
	return RoutingDirect
}

package topology

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Router knows where the instances of every Concern live. It implements
// txnplan.Router and is safe for concurrent use, also while it is updated.
type Router struct {
	table atomic.Pointer[table]
}

type table struct {
	config   *rkcyv1.PlatformConfig
	names    Names
	concerns map[string]route
}

type route struct {
	topic      string
	partitions int32
}

// NewRouter returns a router for a published configuration, which must not be
// changed afterwards.
func NewRouter(p *rkcyv1.PlatformConfig) *Router {
	r := &Router{}
	r.Update(p)
	return r
}

// Update makes the router follow another version of the configuration.
func (r *Router) Update(p *rkcyv1.PlatformConfig) {
	t := &table{config: p, names: NewNames(p), concerns: map[string]route{}}
	for _, c := range p.GetConcerns() {
		t.concerns[c.GetName()] = route{topic: t.names.ProcessTopic(c.GetName()), partitions: c.GetPartitions()}
	}
	r.table.Store(t)
}

// Route returns the process topic of a Concern and the partition of a key in
// it. An unknown Concern is an Error with errcode.Unimplemented.
func (r *Router) Route(concern, key string) (topic string, partition int32, err error) {
	t := r.table.Load()
	to, ok := t.concerns[concern]
	if !ok {
		return "", 0, unknownConcern(t.config, concern)
	}
	return to.topic, record.PartitionFor([]byte(key), to.partitions), nil
}

// IdempotencyCoordinator returns the Concern whose partitions remember idempotency
// keys.
func (r *Router) IdempotencyCoordinator() string {
	return r.table.Load().config.GetIdempotencyCoordinator()
}

// Partitions returns how many partitions a Concern has, 0 for an unknown one.
func (r *Router) Partitions(concern string) int32 { return r.table.Load().concerns[concern].partitions }

// Names returns the names of topics and groups.
func (r *Router) Names() Names { return r.table.Load().names }

// Config returns the configuration that the router follows. It must not be
// changed.
func (r *Router) Config() *rkcyv1.PlatformConfig { return r.table.Load().config }

// IdempotencyWindow returns how long the platform keeps idempotency records.
func IdempotencyWindow(p *rkcyv1.PlatformConfig) time.Duration {
	return cmp.Or(time.Duration(p.GetIdempotencyWindowMs())*time.Millisecond, defaults.IdempotencyWindow)
}

package platformfile

import (
	"cmp"
	"strconv"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Export converts a published configuration to a platform file in JSON. It is the inverse of Config.Proto, so the file
// has no addresses, credentials or per-process settings, and nothing that the application adds. c is the file that the application has
// completed. It tells which target is the primary, and which indexes the application still has.
func (c Config) Export(p *rkcyv1.PlatformConfig) ([]byte, error) {
	duration := func(ms int64) *string { return new(quantity.RetentionText(ms)) }
	f := &platformv1.File{
		Name: new(p.GetName()), Environment: new(p.GetEnvironment()), Development: new(p.GetDevelopment()),
		ReplicationFactor: new(p.GetReplicationFactor()),
		IdempotencyWindow: duration(p.GetIdempotencyWindowMs()), Schedules: p.GetSchedules(), Sources: p.GetSources(),
		Edge:    &platformv1.Edge{Callers: p.GetCallers()},
		Storage: &platformv1.Storage{}, ActiveProcessors: new(topology.ActiveProcessorsText(p)), Routing: new(topology.Routing(p)),
	}
	if p.GetActiveProcessors() != 1 { // the exceptions are not published, but the version's file must have had these
		f.WithoutPartitionKey = topology.WithoutPartitionKey(p)
	}
	f.Kafka = &platformv1.Kafka{MaxMessageBytes: new(strconv.Itoa(topology.MessageBytes(p)))}
	if len(p.GetEventTopics()) > 0 {
		f.Events = &platformv1.Events{Topics: p.GetEventTopics()}
	}
	entry := func(name string, k *rkcyv1.ConcernConfig) *platformv1.Concern {
		return &platformv1.Concern{Name: &name, Partitions: new(k.GetPartitions()), Retention: &platformv1.Retention{
			Storage: duration(k.GetStorageRetentionMs()), DeadLetter: duration(k.GetDeadLetterRetentionMs()),
		}}
	}
	for _, k := range p.GetConcerns() {
		own := entry(k.GetName(), k)
		if of, err := topology.ConcernOf(p, k.GetIndexOf()); err == nil {
			// A program refuses a file that lists an index which it has dropped. So list an index only if the application
			// still has it, and if it needs an entry: the application adds it with the settings of its Concern.
			dropped := c.definitions[k.GetName()].indexOf == ""
			if dropped || proto.Equal(own, entry(k.GetName(), of)) {
				continue
			}
		}
		f.Concerns = append(f.Concerns, own)
	}
	for _, name := range p.GetStorageTargets() {
		role := "secondary"
		if name == c.Primary().GetName() {
			role = RolePrimary
		}
		f.Storage.Targets = append(f.Storage.Targets, &platformv1.Target{Name: &name, Role: &role})
	}
	return protojson.MarshalOptions{UseProtoNames: true, Multiline: true}.Marshal(f)
}

// WithPublishedCounts returns c with the partition counts and the replication factor that it omits taken from p, which
// may be nil. A default must not shrink what an operator has grown.
func (c Config) WithPublishedCounts(p *rkcyv1.PlatformConfig) Config {
	if p == nil {
		return c
	}
	c = c.Clone()
	if c.ReplicationFactor == nil && p.GetReplicationFactor() > 0 {
		c.ReplicationFactor = new(p.GetReplicationFactor())
	}
	for _, t := range c.GetEvents().GetTopics() {
		for _, have := range p.GetEventTopics() {
			if have.GetName() == t.GetName() {
				t.Partitions = cmp.Or(t.Partitions, have.Partitions)
			}
		}
	}
	published := topology.NewRouter(p).Partitions
	var count func(name string) int32
	count = func(name string) int32 {
		k, model, have := c.concern(name), c.models[name], published(name)
		partitionKey, _ := c.PartitionKey(name)
		switch {
		case model != "" && have > published(model): // it once had an entry with a number of its own
			return max(have, count(model))
		case k != nil && k.Partitions != nil:
			return k.GetPartitions()
		case model != "":
			return count(model)
		case have == 0 && partitionKey != 0: // no other number would colocate it with the published Concerns
			return count(p.GetIdempotencyCoordinator())
		}
		return cmp.Or(have, platformv1.Default_Concern_Partitions)
	}
	for _, k := range c.GetConcerns() {
		k.Partitions = new(count(k.GetName()))
	}
	return c
}

// Package platformfile parses and validates the platform file, and applies overrides to
// it. It reports all errors at once, and never contacts a server.
package platformfile

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config is a parsed platform file. Read its fields with the getters, which apply the defaults.
// Copies of a Config share the underlying message; see Clone.
type Config struct {
	*platformv1.File

	source    *protofile.File // nil if the configuration was not parsed from a file
	password  string          // SASL password from the environment
	published []Override      // see PublishedOverrides
	// visibility holds the terms of each Concern's visibility rule. Copies share it, so it is never modified.
	visibility map[string][]string
	// definitions holds the rest of what the application says about each Concern. It too is never modified.
	definitions map[string]definition
	// models maps each Concern that WithConcernLike has added to the one that it has copied. It too is never modified.
	models map[string]string
	// token is the application's source of tokens for the brokers, and tokens holds the current one. Both may be nil.
	token  kafka.TokenFunc
	tokens *kafka.TokenCache
}

// definition is the part of a Concern's published configuration that comes from the application, not from the file.
type definition struct {
	indexOf, indexLayout string
	// partitionKey is nil if the application has not stated it.
	partitionKey   *int32
	changeHandlers []*rkcyv1.ChangeHandlerConfig
}

// Load reads a platform file and passes it to Parse.
func Load(file string, overrides ...Override) (Config, error) {
	data, err := reload.ReadText(file)
	if err != nil {
		return Config{}, fmt.Errorf("platform file: %w", err)
	}
	return Parse(data, file, overrides...)
}

// Parse parses a platform file, applies the overrides in order, and validates the result. file is its name, for
// error messages; the syntax is JSON if the name ends in .json, and YAML otherwise. The error lists every problem
// that was found. If the file is syntactically valid, the Config is returned along with the error.
func Parse(data []byte, file string, overrides ...Override) (Config, error) {
	source := protofile.Parse(data, file)
	if !source.Readable() {
		return Config{}, source.Faults.Err()
	}
	c := Config{source: source, tokens: &kafka.TokenCache{}, File: &platformv1.File{
		Kafka: &platformv1.Kafka{Security: &platformv1.Security{}}, Storage: &platformv1.Storage{}, Processor: &platformv1.Processor{},
		Edge: &platformv1.Edge{Tls: &platformv1.Tls{}, Auth: &platformv1.Auth{}},
	}}
	source.Message(c.File)
	for _, o := range overrides {
		c.apply(o)
	}
	faults := slices.Clone(source.Faults)
	for _, f := range c.check() {
		if !slices.ContainsFunc(source.Faults, func(read protofile.Fault) bool { return read.Path == f.Path }) {
			faults = append(faults, f)
		}
	}
	return c, faults.Err()
}

// Clone returns a deep copy of c.
func (c Config) Clone() Config {
	c.File = proto.CloneOf(c.File)
	return c
}

// concern returns the entry of a Concern, or nil.
func (c Config) concern(name string) *platformv1.Concern {
	for _, k := range c.GetConcerns() {
		if k.GetName() == name {
			return k
		}
	}
	return nil
}

// WithConcern returns c with an entry for a Concern, which has the default settings unless it already exists.
func (c Config) WithConcern(name string) Config {
	if c.concern(name) == nil {
		c = c.Clone()
		c.Concerns = append(c.Concerns, &platformv1.Concern{Name: &name})
	}
	return c
}

// WithConcernLike returns c with a new Concern of the given name, which copies its partition count
// and retention from another Concern. It returns c unchanged if the new Concern already exists or
// the Concern to copy does not.
func (c Config) WithConcernLike(name, other string) Config {
	if c.concern(name) != nil || c.concern(other) == nil {
		return c
	}
	c = c.Clone()
	more := proto.CloneOf(c.concern(other))
	more.Name = &name
	c.Concerns = append(c.Concerns, more)
	models := map[string]string{name: other}
	maps.Copy(models, c.models)
	c.models = models
	return c
}

// WithIndex returns c with an index Concern of the Concern named by of. If c does not list the index, WithIndex adds it
// as WithConcernLike does.
func (c Config) WithIndex(name, of, layout string) Config {
	d := c.definitions[name]
	d.indexOf = of
	d.indexLayout = layout
	return c.WithConcernLike(name, of).withDefinition(name, d)
}

// WithPartitionKey returns c with the partition key of a Concern replaced; see rkcyimpl.Concern.PartitionKey.
func (c Config) WithPartitionKey(concern string, part int32) Config {
	d := c.definitions[concern]
	d.partitionKey = &part
	return c.withDefinition(concern, d)
}

// PartitionKey returns the value that WithPartitionKey has set for a Concern, and whether it has set one.
func (c Config) PartitionKey(concern string) (part int32, stated bool) {
	if key := c.definitions[concern].partitionKey; key != nil {
		return *key, true
	}
	return 0, false
}

func (c Config) withDefinition(concern string, d definition) Config {
	definitions := map[string]definition{}
	maps.Copy(definitions, c.definitions)
	definitions[concern] = d
	c.definitions = definitions
	return c
}

// WithVisibility returns c with the terms of the Concerns' visibility rules; see rkcyv1.ConcernConfig.
func (c Config) WithVisibility(terms map[string][]string) Config {
	c.visibility = terms
	return c
}

// MaxCalls returns the limits on concurrent calls that the file sets for a Concern's external commands, by command.
func (c Config) MaxCalls(concern string) map[string]int {
	limits := map[string]int{}
	for _, command := range c.concern(concern).GetExternalCommands() {
		limits[command.GetName()] = int(command.GetMaxCalls())
	}
	return limits
}

// Preloads reports whether processors preload the instances of a Concern.
func (c Config) Preloads(concern string) bool {
	return c.concern(concern).GetPreload()
}

// WithChangeHandler returns c with an additional change handler for a Concern, unless the handler already exists. If
// all is true, a new handler starts with the oldest change in the log.
func (c Config) WithChangeHandler(concern, name string, all bool) Config {
	d := c.definitions[concern]
	at, exists := slices.BinarySearchFunc(d.changeHandlers, name, func(h *rkcyv1.ChangeHandlerConfig, name string) int {
		return strings.Compare(h.GetName(), name)
	})
	if !exists {
		d.changeHandlers = slices.Insert(slices.Clone(d.changeHandlers), at, &rkcyv1.ChangeHandlerConfig{Name: name, All: all})
	}
	return c.withDefinition(concern, d)
}

// WithEventTopic returns c with an additional event topic, unless the topic already exists.
func (c Config) WithEventTopic(name string) Config {
	if slices.ContainsFunc(c.GetEvents().GetTopics(), func(t *platformv1.EventTopic) bool { return t.GetName() == name }) {
		return c
	}
	c = c.Clone()
	if c.Events == nil {
		c.Events = &platformv1.Events{}
	}
	c.Events.Topics = append(c.Events.Topics, &platformv1.EventTopic{Name: &name})
	return c
}

// RolePrimary is the role of the storage target that serves cache misses.
const RolePrimary = "primary"

// Primary returns the primary storage target, or nil if there is none.
func (c Config) Primary() *platformv1.Target {
	for _, t := range c.GetStorage().GetTargets() {
		if t.GetRole() == RolePrimary {
			return t
		}
	}
	return nil
}

// Authenticates reports whether edges require authentication.
func (c Config) Authenticates() bool {
	return c.GetEdge().GetAuth().GetKeys() != "" || len(c.GetEdge().GetAuth().GetIssuers()) > 0
}

// Encrypts reports whether connections to an edge are encrypted.
func (c Config) Encrypts() bool { return c.GetEdge().GetTls().GetCert() != "" }

// WithKafkaToken returns c with the function that provides tokens for the brokers if the file has no token_url.
func (c Config) WithKafkaToken(token kafka.TokenFunc) Config {
	c.token = token
	return c
}

// Security returns the TLS and SASL settings for connections to the brokers.
func (c Config) Security() kafka.Security {
	s := c.GetKafka().GetSecurity()
	return kafka.Security{
		CAFile: s.GetCa(), CertFile: s.GetCert(), KeyFile: s.GetKey(),
		Username: s.GetUsername(), Password: c.password, PasswordFile: s.GetPasswordFile(), Mechanism: s.GetMechanism(),
		TokenURL: s.GetTokenUrl(), TokenParameters: s.GetTokenParameters(),
		Extensions: s.GetExtensions(), Token: c.token, Tokens: c.tokens,
	}
}

// Proto returns the part of the configuration that is published, because all processes must agree
// on it. Server addresses and per-process limits are omitted. The replication factor is 0 if the
// file does not set it.
func (c Config) Proto() *rkcyv1.PlatformConfig {
	p := &rkcyv1.PlatformConfig{
		Name: c.GetName(), Environment: c.GetEnvironment(), ReplicationFactor: c.GetReplicationFactor(),
		Development: c.GetDevelopment(), Schedules: c.GetSchedules(), Sources: c.GetSources(),
		Callers: c.GetEdge().GetCallers(), IdempotencyWindowMs: quantity.RetentionMs(c.GetIdempotencyWindow()),
		MaxMessageBytes: quantity.Size(c.GetKafka().GetMaxMessageBytes()), ActiveProcessors: c.activeProcessors(),
		LogRouting: c.GetRouting() == topology.RoutingLog,
	}
	for _, k := range c.GetConcerns() {
		r, d := k.GetRetention(), c.definitions[k.GetName()]
		partitionKey, _ := c.PartitionKey(k.GetName())
		published := &rkcyv1.ConcernConfig{
			Name: k.GetName(), Partitions: k.GetPartitions(), Generation: topology.FirstGeneration,
			IndexOf: d.indexOf, IndexLayout: d.indexLayout, PartitionKey: partitionKey, Visibility: c.visibility[k.GetName()],
			StorageRetentionMs: quantity.RetentionMs(r.GetStorage()), DeadLetterRetentionMs: quantity.RetentionMs(r.GetDeadLetter()),
		}
		for _, h := range d.changeHandlers {
			published.ChangeHandlers = append(published.ChangeHandlers, proto.CloneOf(h))
		}
		p.Concerns = append(p.Concerns, published)
	}
	for _, t := range c.GetStorage().GetTargets() {
		p.StorageTargets = append(p.StorageTargets, t.GetName())
	}
	slices.Sort(p.StorageTargets)
	p.EventTopics = slices.Clone(c.GetEvents().GetTopics())
	slices.SortFunc(p.GetEventTopics(), func(a, b *platformv1.EventTopic) int { return strings.Compare(a.GetName(), b.GetName()) })
	return p
}

// activeProcessors returns active_processors as a number, which is topology.AllProcessors for "all".
func (c Config) activeProcessors() int32 {
	n, err := strconv.ParseInt(c.GetActiveProcessors(), 10, 32)
	if err != nil {
		return topology.AllProcessors
	}
	return int32(n)
}

// Action names what a schedule runs: its method, or its job.
func Action(s *platformv1.Schedule) string {
	if s.GetJob() != "" {
		return "job " + s.GetJob()
	}
	return s.GetMethod()
}

// Request returns the JSON request that a schedule sends for a planned time.
func Request(s *platformv1.Schedule, planned time.Time) ([]byte, error) {
	fields := s.GetRequest().AsMap()
	if s.GetTimeField() != "" {
		fields[s.GetTimeField()] = planned.UTC().Format(time.RFC3339Nano)
	}
	return json.Marshal(fields)
}

// Names returns the topic and group names of the first generation. After a repartitioning, only the
// platform-wide names are still valid, so running processes use the published version.
func (c Config) Names() topology.Names { return topology.NewNames(c.Proto()) }

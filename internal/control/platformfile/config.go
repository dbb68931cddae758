// Package platformfile reads the platform file, applies the environment to it, and reports all its faults at
// once. It talks to no server.
package platformfile

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config is a platform file. Read its fields with their getters, which know the defaults. Copies
// share the message; see Clone.
type Config struct {
	*platformv1.File

	source   *protofile.File // nil: it was not read from a file
	password string          // of SASL, which is in no file
}

// Environment variables that replace what a platform file says.
const (
	// EnvKafkaBootstrap replaces kafka.bootstrap.
	EnvKafkaBootstrap = "RKCY_KAFKA_BOOTSTRAP"
	// EnvPostgresDSN replaces the dsn of the primary storage target, and makes
	// one if the file has no target.
	EnvPostgresDSN = "RKCY_POSTGRES_DSN"
	// The others replace kafka.security.
	EnvKafkaCA           = "RKCY_KAFKA_CA"
	EnvKafkaCert         = "RKCY_KAFKA_CERT"
	EnvKafkaKey          = "RKCY_KAFKA_KEY"
	EnvKafkaUsername     = "RKCY_KAFKA_USERNAME"
	EnvKafkaPassword     = "RKCY_KAFKA_PASSWORD"      //nolint:gosec // its name
	EnvKafkaPasswordFile = "RKCY_KAFKA_PASSWORD_FILE" //nolint:gosec // its name
	EnvKafkaMechanism    = "RKCY_KAFKA_MECHANISM"
)

// Load reads a platform file, applies the environment and validates the whole. getenv is usually
// os.Getenv.
func Load(file string, getenv func(string) string) (Config, error) {
	data, err := os.ReadFile(file) //nolint:gosec // the file the user named
	if err != nil {
		return Config{}, fmt.Errorf("platform file: %w", err)
	}
	c, err := Parse(data, file)
	if err != nil {
		return c, err
	}
	c.ApplyEnv(getenv)
	return c, c.Validate()
}

// Parse reads a platform file in YAML or JSON and validates it. file is used in messages; a name
// that ends in .json makes the syntax JSON's. The error is of type protofile.Faults and has
// everything that is wrong; with it comes what could be read.
func Parse(data []byte, file string) (Config, error) {
	source := protofile.Parse(data, file)
	if !source.Readable() {
		return Config{}, source.Faults.Err()
	}
	c := Config{source: source, File: &platformv1.File{
		Kafka: &platformv1.Kafka{Security: &platformv1.Security{}}, Storage: &platformv1.Storage{}, Processor: &platformv1.Processor{},
		Edge: &platformv1.Edge{Keepalive: &platformv1.Keepalive{}, Tls: &platformv1.Tls{}, Auth: &platformv1.Auth{Jwt: &platformv1.Jwt{}}},
	}}
	source.Message(c.File)
	faults := slices.Clone(source.Faults)
	for _, f := range c.faults() {
		if !slices.ContainsFunc(source.Faults, func(read protofile.Fault) bool { return read.Path == f.Path }) {
			faults = append(faults, f)
		}
	}
	return c, faults.Err()
}

// Clone returns a copy that can be changed without changing this one.
func (c Config) Clone() Config {
	c.File = proto.CloneOf(c.File)
	return c
}

// ApplyEnv replaces addresses of servers, and who this process is there, with what the
// environment says.
func (c *Config) ApplyEnv(getenv func(string) string) {
	if v := getenv(EnvKafkaBootstrap); v != "" {
		c.SetBootstrap(v)
	}
	s := c.Kafka.Security
	for name, field := range map[string]**string{
		EnvKafkaCA: &s.Ca, EnvKafkaCert: &s.Cert, EnvKafkaKey: &s.Key, EnvKafkaUsername: &s.Username,
		EnvKafkaPasswordFile: &s.PasswordFile, EnvKafkaMechanism: &s.Mechanism,
	} {
		if v := getenv(name); v != "" {
			*field = &v
		}
	}
	c.password = cmp.Or(getenv(EnvKafkaPassword), c.password)
	if v := getenv(EnvPostgresDSN); v != "" {
		c.SetPrimaryDSN(v)
	}
}

// SetBootstrap sets the addresses of the brokers.
func (c *Config) SetBootstrap(addresses string) {
	c.Kafka.Bootstrap = &addresses
	c.source.Replaced("kafka.bootstrap")
}

// SetEdge sets where an edge serves; what is empty stays as it is.
func (c *Config) SetEdge(http, grpc string) {
	if http != "" {
		c.Edge.Http = &http
		c.source.Replaced("edge.http")
	}
	if grpc != "" {
		c.Edge.Grpc = &grpc
		c.source.Replaced("edge.grpc")
	}
}

// SetPrimaryDSN sets the address of the primary storage target, which is made
// if there is no target.
func (c *Config) SetPrimaryDSN(dsn string) {
	if len(c.Storage.GetTargets()) == 0 {
		c.Storage.Targets = []*platformv1.Target{{Name: new("main")}}
	}
	for i, t := range c.Storage.GetTargets() {
		if t.GetRole() == RolePrimary {
			t.Dsn = &dsn
			c.source.Replaced(fmt.Sprintf("storage.targets[%d].dsn", i))
		}
	}
}

// WithConcernLike returns the configuration with one more Concern, that has the
// partitions and retentions of another. It is unchanged if the new one is there
// already, or the other is not.
func (c Config) WithConcernLike(name, other string) Config {
	at := -1
	for i, k := range c.GetConcerns() {
		switch k.GetName() {
		case name:
			return c
		case other:
			at = i
		}
	}
	if at < 0 {
		return c
	}
	c = c.Clone()
	more := proto.CloneOf(c.Concerns[at])
	more.Name, more.ChangeHandlers = &name, nil
	c.Concerns = append(c.Concerns, more)
	return c
}

// FromBeginning is where a consumer begins that gets all changes.
const FromBeginning = "beginning"

// WithChangeHandler returns the configuration with one more consumer of the changes of a Concern. It
// is unchanged if there is one of the name, or no such Concern.
func (c Config) WithChangeHandler(concern string, more *platformv1.ChangeHandler) Config {
	for i, k := range c.GetConcerns() {
		if k.GetName() == concern && !slices.ContainsFunc(k.GetChangeHandlers(), func(own *platformv1.ChangeHandler) bool { return own.GetName() == more.GetName() }) {
			c = c.Clone()
			c.Concerns[i].ChangeHandlers = append(c.Concerns[i].ChangeHandlers, more)
		}
	}
	return c
}

// WithEventTopic returns the configuration with one more topic of events, unless it has that.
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

// RolePrimary is the role of the target that cache misses are read from.
const RolePrimary = "primary"

// Primary returns the target that cache misses are read from; nil if there is none.
func (c Config) Primary() *platformv1.Target {
	for _, t := range c.GetStorage().GetTargets() {
		if t.GetRole() == RolePrimary {
			return t
		}
	}
	return nil
}

// Authenticates reports whether callers of an edge have to say who they are.
func (c Config) Authenticates() bool {
	return c.GetEdge().GetAuth().GetKeys() != "" || c.GetEdge().GetAuth().GetJwt().GetJwks() != ""
}

// Encrypts reports whether connections to an edge are encrypted.
func (c Config) Encrypts() bool { return c.GetEdge().GetTls().GetCert() != "" }

// Security returns how clients of the brokers connect, and as whom.
func (c Config) Security() kafka.Security {
	s := c.GetKafka().GetSecurity()
	return kafka.Security{
		CAFile: s.GetCa(), CertFile: s.GetCert(), KeyFile: s.GetKey(),
		Username: s.GetUsername(), Password: c.password, PasswordFile: s.GetPasswordFile(), Mechanism: s.GetMechanism(),
	}
}

// Proto returns what is published of the configuration: what every program of
// the platform must agree on. Servers' addresses and limits of single programs
// are not part of it. Replication is 0 where the file leaves it open.
func (c Config) Proto() *rkcyv1.PlatformConfig {
	p := &rkcyv1.PlatformConfig{
		Name: c.GetName(), Environment: c.GetEnvironment(), EdgeSlots: c.GetEdge().GetSlots(),
		ReplicationFactor: c.GetReplicationFactor(), MinInsyncReplicas: c.GetMinInsyncReplicas(), Development: c.GetDevelopment(), Schedules: c.GetSchedules(), Sources: c.GetSources(),
		Callers: c.GetEdge().GetCallers(), IdempotencyWindowMs: quantity.RetentionMs(c.GetIdempotencyWindow()),
	}
	for _, k := range c.GetConcerns() {
		r := k.GetRetention()
		published := &rkcyv1.ConcernConfig{
			Name: k.GetName(), Partitions: k.GetPartitions(), Generation: topology.FirstGeneration,
			ProcessRetentionMs: quantity.RetentionMs(r.GetProcess()), StorageRetentionMs: quantity.RetentionMs(r.GetStorage()), DeadLetterRetentionMs: quantity.RetentionMs(r.GetDeadLetter()),
		}
		for _, own := range k.GetChangeHandlers() {
			published.ChangeHandlers = append(published.ChangeHandlers, &rkcyv1.ChangeHandlerConfig{Name: own.GetName(), All: own.GetFrom() == FromBeginning})
		}
		slices.SortFunc(published.GetChangeHandlers(), func(a, b *rkcyv1.ChangeHandlerConfig) int { return strings.Compare(a.GetName(), b.GetName()) })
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

// Request returns what a schedule sends for a planned time, as JSON.
func Request(s *platformv1.Schedule, planned time.Time) ([]byte, error) {
	fields := s.GetRequest().AsMap()
	if s.GetTimeField() != "" {
		fields[s.GetTimeField()] = planned.UTC().Format(time.RFC3339Nano)
	}
	return json.Marshal(fields)
}

// Names returns the names of a platform that was never changed. Programs that
// run use those of the published version.
func (c Config) Names() topology.Names { return topology.NewNames(c.Proto()) }

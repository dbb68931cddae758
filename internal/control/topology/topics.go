// Package topology derives topics, consumer groups and the partition of each key from the published
// configuration, so that all processes agree on them. It never contacts a server.
package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Kind is the purpose of a topic. It is part of the topic's name.
type Kind string

// The kinds of topics.
const (
	// KindProcess topics carry visits and markers.
	KindProcess Kind = "process"
	// KindState topics hold the locks, waiters, timers and checkpoints that a new owner restores.
	KindState Kind = "state"
	// KindJournal is the topic of the committed batches of all Concerns; see JournalCount.
	KindJournal Kind = "journal"
	// KindStorage topics hold committed changes: the change feed.
	KindStorage Kind = "storage"
	// KindDeadLetter topics hold records that could not be processed.
	KindDeadLetter Kind = "dead-letter"
	// KindResponse is the topic of transaction outcomes.
	KindResponse Kind = "response"
	// KindSource is the topic of redriven source records.
	KindSource Kind = "source"
	// KindPlatform is the topic of the configuration, membership and audit log.
	KindPlatform Kind = "platform"
	// KindCut is the topic of the workers' reports on cut numbers.
	KindCut Kind = "cut"
	// KindConfig is the topic of the instances of config Concerns.
	KindConfig Kind = "config"
	// KindSlot is the topic whose partitions the consumer group assigns to the processors; see SlotCount. It has no
	// records. Its name has the number of partitions in place of a generation.
	KindSlot Kind = "slot"
	// KindProbe, followed by a random suffix, is the kind of a temporary topic that tests the brokers' message
	// size limit.
	KindProbe Kind = "probe-"
)

// GenerationKinds returns the kinds of a Concern's topics that a repartition replaces with a new generation.
func GenerationKinds() []Kind { return []Kind{KindProcess, KindState, KindStorage} }

// Names derives the names of topics and consumer groups. It is immutable.
type Names struct {
	Platform, Environment string
	generations           map[string]uint32
}

// NewNames returns the names for a published configuration.
func NewNames(p *rkcyv1.PlatformConfig) Names {
	n := Names{Platform: p.GetName(), Environment: p.GetEnvironment(), generations: map[string]uint32{}}
	for _, c := range WithDeleted(p) {
		n.generations[c.GetName()] = c.GetGeneration()
	}
	return n
}

// TopicName returns the name rkcy.<platform>.<environment>.<concern>.<kind>.<generation>.
func TopicName(platform, environment, concern string, kind Kind, generation uint32) string {
	return fmt.Sprintf("rkcy.%s.%s.%s.%s.%04d", platform, environment, concern, kind, generation)
}

// ParseTopic is the inverse of TopicName. ok is false if the topic does not belong to any platform.
func ParseTopic(topic string) (platform, environment, concern string, kind Kind, generation uint32, ok bool) {
	p := strings.Split(topic, ".")
	if len(p) != 6 || p[0] != "rkcy" || len(p[5]) < 4 {
		return
	}
	g, err := strconv.ParseUint(p[5], 10, 32)
	if err != nil {
		return
	}
	return p[1], p[2], p[3], Kind(p[4]), uint32(g), true
}

// IsIrreplaceable reports whether a topic holds a part of the log that the other topics depend on. If
// such a topic is deleted, an empty one cannot take its place.
func IsIrreplaceable(topic string) bool {
	_, _, _, kind, _, _ := ParseTopic(topic)
	return slices.Contains([]Kind{KindProcess, KindState, KindJournal, KindStorage, KindCut}, kind)
}

func (n Names) topic(concern string, kind Kind) string {
	generation := n.generations[concern]
	if generation == 0 {
		generation = FirstGeneration
	}
	return TopicName(n.Platform, n.Environment, concern, kind, generation)
}

// Generation returns the current generation of a Concern's topics, or 0 if the Concern is unknown.
func (n Names) Generation(concern string) uint32 { return n.generations[concern] }

// ProcessTopic returns the topic of a Concern's visits and markers.
func (n Names) ProcessTopic(concern string) string { return n.topic(concern, KindProcess) }

// StateTopic returns the topic of a Concern's locks, waiters and checkpoints.
func (n Names) StateTopic(concern string) string { return n.topic(concern, KindState) }

// JournalTopic returns the topic of the workers' journals.
func (n Names) JournalTopic() string { return n.topic(ReservedConcern, KindJournal) }

// StorageTopic returns the topic of a Concern's committed changes.
func (n Names) StorageTopic(concern string) string { return n.topic(concern, KindStorage) }

// DeadLetterTopic returns the topic of a Concern's dead letters. It has one partition, and is not
// replaced when the Concern gets a new generation.
func (n Names) DeadLetterTopic(concern string) string {
	return n.Of(concern, KindDeadLetter, FirstGeneration)
}

// ResponseTopic returns the topic of transaction outcomes.
func (n Names) ResponseTopic() string { return n.topic(ReservedConcern, KindResponse) }

// SourceTopic returns the topic of redriven source records.
func (n Names) SourceTopic() string { return n.topic(ReservedConcern, KindSource) }

// PlatformTopic returns the topic of the published configuration.
func (n Names) PlatformTopic() string { return n.topic(ReservedConcern, KindPlatform) }

// CutTopic returns the topic of cut reports. It has one partition.
func (n Names) CutTopic() string { return n.topic(ReservedConcern, KindCut) }

// ConfigTopic returns the topic of the instances of config Concerns.
func (n Names) ConfigTopic() string { return n.topic(ReservedConcern, KindConfig) }

// Prefix returns the common prefix of the platform's topics and groups, without a trailing dot.
func (n Names) Prefix() string { return "rkcy." + n.Platform + "." + n.Environment }

// ProcessGroup returns the consumer group of the processors.
func (n Names) ProcessGroup() string { return n.Prefix() + ".process" }

// TargetGroup returns the consumer group of a storage target's writers. Its offsets in the storage
// topics of all Concerns are the target's applied offsets.
func (n Names) TargetGroup(target string) string { return n.Prefix() + ".storage." + target }

// HandlerGroup returns the consumer group that reads a Concern's changes for a change handler.
func (n Names) HandlerGroup(concern, handler string) string {
	return n.Prefix() + ".storage." + concern + "." + handler
}

// ReaderGroup returns the consumer group in which the named reader consumes the storage topic of c. The name
// is that of one of c's change handlers, or else is taken to be that of a storage target.
func (n Names) ReaderGroup(c *rkcyv1.ConcernConfig, reader string) string {
	if ChangeHandlerOf(c, reader) != nil {
		return n.HandlerGroup(c.GetName(), reader)
	}
	return n.TargetGroup(reader)
}

// SourceGroup returns the consumer group in which the edges read a source.
func (n Names) SourceGroup(source string) string { return n.Prefix() + ".source." + source }

// LogOf returns the identity of a published platform's log.
func LogOf(p *rkcyv1.PlatformConfig) storageapi.Log {
	return storageapi.Log{Platform: p.GetName(), Environment: p.GetEnvironment(), ID: p.GetLogId()}
}

// ConcernOf returns the published configuration of a Concern. For an unknown Concern, it returns an
// error with code Unimplemented.
func ConcernOf(p *rkcyv1.PlatformConfig, name string) (*rkcyv1.ConcernConfig, error) {
	for _, c := range p.GetConcerns() {
		if c.GetName() == name {
			return c, nil
		}
	}
	return nil, unknownConcern(p, name)
}

// BaseCut returns the cut number that a database must have reached for the Concern's current storage topic to have all
// changes that it lacks. It is 0 unless the Concern has been repartitioned.
func BaseCut(c *rkcyv1.ConcernConfig) (cutNumber uint64) {
	for _, r := range c.GetRetired() {
		cutNumber = max(cutNumber, r.GetCutNumber())
	}
	return cutNumber
}

// StorageOf is like ConcernOf, but also returns the Concern's current storage topic.
func StorageOf(p *rkcyv1.PlatformConfig, name string) (c *rkcyv1.ConcernConfig, topic string, err error) {
	if c, err = ConcernOf(p, name); err != nil {
		return nil, "", err
	}
	return c, NewNames(p).StorageTopic(name), nil
}

// PartitionsOf returns the published number of partitions of a Concern's process, state or
// storage topic, which may belong to a retired generation.
func PartitionsOf(c *rkcyv1.ConcernConfig, topic string) int32 {
	_, _, _, _, generation, _ := ParseTopic(topic)
	for _, r := range c.GetRetired() {
		if r.GetGeneration() == generation {
			return r.GetPartitions()
		}
	}
	return c.GetPartitions()
}

// ChangeHandlerOf returns the named change handler of a Concern, or nil if it is not published.
func ChangeHandlerOf(c *rkcyv1.ConcernConfig, name string) *rkcyv1.ChangeHandlerConfig {
	for _, own := range c.GetChangeHandlers() {
		if own.GetName() == name {
			return own
		}
	}
	return nil
}

// Readers returns the names of the storage targets and change handlers that read a Concern's
// changes.
func Readers(p *rkcyv1.PlatformConfig, c *rkcyv1.ConcernConfig) []string {
	out := slices.Clone(p.GetStorageTargets())
	for _, own := range c.GetChangeHandlers() {
		out = append(out, own.GetName())
	}
	return out
}

func unknownConcern(p *rkcyv1.PlatformConfig, name string) error {
	known := make([]string, 0, len(p.GetConcerns()))
	for _, c := range p.GetConcerns() {
		known = append(known, c.GetName())
	}
	return txn.Errorf(errcode.Unimplemented, "platform %s has no Concern %q; available Concerns: %s",
		p.GetName(), name, strings.Join(known, ", ")).With(errdetail.Concern, name)
}

// FirstGeneration is the generation of a new Concern's topics.
const FirstGeneration = 1

// Of returns the name of a Concern's topic in the given generation.
func (n Names) Of(concern string, kind Kind, generation uint32) string {
	return TopicName(n.Platform, n.Environment, concern, kind, generation)
}

// MembersGroup returns the consumer group that every process joins. A live session in it shows that
// the process is running.
func (n Names) MembersGroup() string { return n.Prefix() + ".members" }

// ReservedConcern takes the place of the Concern name in the names of platform-wide topics.
const ReservedConcern = "platform"

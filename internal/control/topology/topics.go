// Package topology derives topics, consumer groups and the partition of each key from the published
// configuration, so that all processes agree on them. It talks to no server.
package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Kind is what a topic is for.
type Kind string

// The kinds of topics.
const (
	// KindProcess has steps and markers.
	KindProcess Kind = "process"
	// KindState has what a new owner of a partition must know besides instances.
	KindState Kind = "state"
	// KindJournal has what processors have committed, and may not have sent yet.
	KindJournal Kind = "journal"
	// KindStorage has committed after-images: the change feed.
	KindStorage Kind = "storage"
	// KindDeadLetter has quarantined records.
	KindDeadLetter Kind = "dead-letter"
	// KindResponse has results of transactions, one partition per edge slot.
	KindResponse Kind = "response"
	// KindSource has records of sources that are redriven.
	KindSource Kind = "source"
	// KindPlatform has the published versions of the configuration.
	KindPlatform Kind = "platform"
	// KindConfig has the instances of config Concerns.
	KindConfig Kind = "config"
)

// Names derives the names of topics and consumer groups. It is immutable.
type Names struct {
	Platform, Environment string
	generations           map[string]uint32
}

// NewNames returns the names that a published configuration leads to.
func NewNames(p *rkcyv1.PlatformConfig) Names {
	n := Names{Platform: p.GetName(), Environment: p.GetEnvironment(), generations: map[string]uint32{}}
	for _, c := range p.GetConcerns() {
		n.generations[c.GetName()] = c.GetGeneration()
	}
	return n
}

// TopicName puts a name together:
// rkcy.<platform>.<environment>.<concern>.<kind>.<generation>.
func TopicName(platform, environment, concern string, kind Kind, generation uint32) string {
	return fmt.Sprintf("rkcy.%s.%s.%s.%s.%04d", platform, environment, concern, kind, generation)
}

// ParseTopic takes a topic name apart. ok is false for topics of others.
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

func (n Names) topic(concern string, kind Kind) string {
	generation := n.generations[concern]
	if generation == 0 {
		generation = FirstGeneration
	}
	return TopicName(n.Platform, n.Environment, concern, kind, generation)
}

// Generation returns that of a Concern's topics; 0 if there is no such Concern.
func (n Names) Generation(concern string) uint32 { return n.generations[concern] }

// ProcessTopic returns the topic of a Concern's steps and markers.
func (n Names) ProcessTopic(concern string) string { return n.topic(concern, KindProcess) }

// StateTopic returns the topic of a Concern's holds and parked steps.
func (n Names) StateTopic(concern string) string { return n.topic(concern, KindState) }

// JournalTopic returns the topic of the journals of a Concern's owners.
func (n Names) JournalTopic(concern string) string { return n.topic(concern, KindJournal) }

// StorageTopic returns the topic of a Concern's committed changes.
func (n Names) StorageTopic(concern string) string { return n.topic(concern, KindStorage) }

// DeadLetterTopic returns the topic of a Concern's quarantined records. It has one
// partition, and stays when the others get a new generation.
func (n Names) DeadLetterTopic(concern string) string {
	return n.Of(concern, KindDeadLetter, FirstGeneration)
}

// ResponseTopic returns the topic of results, one partition per edge slot.
func (n Names) ResponseTopic() string { return n.topic(ReservedConcern, KindResponse) }

// SourceTopic returns the topic of records of sources that are to be used once more.
func (n Names) SourceTopic() string { return n.topic(ReservedConcern, KindSource) }

// PlatformTopic returns the topic of the published configuration.
func (n Names) PlatformTopic() string { return n.topic(ReservedConcern, KindPlatform) }

// ConfigTopic returns the topic of the instances of config Concerns.
func (n Names) ConfigTopic() string { return n.topic(ReservedConcern, KindConfig) }

// Prefix is how all topics and groups of the platform begin, without the dot.
func (n Names) Prefix() string { return "rkcy." + n.Platform + "." + n.Environment }

// ProcessGroup returns the consumer group of the processors.
func (n Names) ProcessGroup() string { return n.Prefix() + ".process" }

// StorageGroup returns the consumer group of the writers that bring a Concern's
// changes into a storage target, or of a consumer.
func (n Names) StorageGroup(concern, target string) string {
	return n.Prefix() + ".storage." + concern + "." + target
}

// HistoryGroup returns the consumer group of those that bring ended transactions into a
// storage target.
func (n Names) HistoryGroup(target string) string { return n.StorageGroup(ReservedConcern, target) }

// SourceGroup returns the consumer group of the edges that use the records of a source.
func (n Names) SourceGroup(source string) string { return n.Prefix() + ".source." + source }

// ConcernOf returns the part of a published configuration that describes a
// Concern. An unknown one is an Error with errcode.Unimplemented.
func ConcernOf(p *rkcyv1.PlatformConfig, name string) (*rkcyv1.ConcernConfig, error) {
	for _, c := range p.GetConcerns() {
		if c.GetName() == name {
			return c, nil
		}
	}
	return nil, unknownConcern(p, name)
}

// ChangeHandlerOf returns a consumer of a Concern's changes, nil if it is not published.
func ChangeHandlerOf(c *rkcyv1.ConcernConfig, name string) *rkcyv1.ChangeHandlerConfig {
	for _, own := range c.GetChangeHandlers() {
		if own.GetName() == name {
			return own
		}
	}
	return nil
}

// Readers returns who needs the changes of a Concern: storage targets and consumers.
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
	return txn.Errorf(errcode.Unimplemented, "platform %s has no Concern %q; it has %s",
		p.GetName(), name, strings.Join(known, ", ")).With(errdetail.Concern, name)
}

// FirstGeneration is that of the topics of a new Concern.
const FirstGeneration = 1

// Of returns the topic of one generation of a Concern.
func (n Names) Of(concern string, kind Kind, generation uint32) string {
	return TopicName(n.Platform, n.Environment, concern, kind, generation)
}

// MembersGroup returns the consumer group whose sessions tell who lives.
func (n Names) MembersGroup() string { return n.Prefix() + ".members" }

// ReservedConcern is used in the names of platform-wide topics.
const ReservedConcern = "platform"

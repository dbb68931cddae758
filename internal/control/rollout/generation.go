package rollout

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Repartition is a change of one Concern's partition count, which gives its topics a new
// generation. A change to 0 partitions deletes an index.
type Repartition struct {
	Concern        string
	FromPartitions int32
	Partitions     int32
	FromGeneration uint32
	Generation     uint32
	Partitioner    logrecord.Partitioner
}

// String describes the change.
func (r Repartition) String() string {
	if r.Partitions == 0 {
		return "delete index " + r.Concern
	}
	return fmt.Sprintf("move Concern %s from %s (generation %04d) to %d (generation %04d)",
		r.Concern, partitionsText(r.FromPartitions), r.FromGeneration, r.Partitions, r.Generation)
}

// Repartitions returns the partition count changes in the update. An update that has any must be
// applied with repartition.Run instead of Apply.
func (u *Update) Repartitions() []Repartition { return repartitionsOf(u.Current.GetConfig(), u.Wanted) }

func repartitionsOf(current, wanted *rkcyv1.PlatformConfig) []Repartition {
	var out []Repartition
	for _, have := range current.GetConcerns() {
		want, err := topology.ConcernOf(wanted, have.GetName())
		if err != nil {
			want = topology.DeletedIndex(wanted, have.GetName())
		}
		if want == nil || want.GetPartitions() == have.GetPartitions() {
			continue
		}
		// The same update may declare the partition key, which then decides where the instances go.
		out = append(out, Repartition{have.GetName(), have.GetPartitions(), want.GetPartitions(), have.GetGeneration(),
			want.GetGeneration(), topology.PartitionerOf(want)})
	}
	return out
}

// RepartitionTexts returns the description of each change.
func RepartitionTexts(list []Repartition) []string {
	var out []string
	for _, r := range list {
		out = append(out, r.String())
	}
	return out
}

// setGeneration sets the generation of c, given the Concern's published configuration in the
// parameter named have. If the partition count changes, it picks the next generation for which no
// topics exist, and thus skips generations left behind by failed attempts.
func setGeneration(p *rkcyv1.PlatformConfig, c, have *rkcyv1.ConcernConfig, topics map[string]int) {
	c.Generation, c.Retired = have.GetGeneration(), nil
	for _, r := range have.GetRetired() {
		c.Retired = append(c.Retired, proto.CloneOf(r))
	}
	if c.GetPartitions() == have.GetPartitions() {
		return
	}
	c.Retired = append(c.Retired, &rkcyv1.RetiredGeneration{Generation: have.GetGeneration(), Partitions: have.GetPartitions()})
	n := topology.NewNames(p)
	exists := func(kind topology.Kind) bool {
		_, found := topics[n.Of(c.GetName(), kind, c.Generation)]
		return found
	}
	c.Generation++
	for slices.ContainsFunc(topology.GenerationKinds(), exists) {
		c.Generation++
	}
}

package rollout

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Repartition is a change of the number of partitions of one Concern: its topics
// get a new generation.
type Repartition struct {
	Concern        string
	FromPartitions int32
	Partitions     int32
	FromGeneration uint32
	Generation     uint32
}

// String returns the change as a person should read it.
func (r Repartition) String() string {
	return fmt.Sprintf("move Concern %s from %d partitions (generation %04d) to %d (generation %04d)",
		r.Concern, r.FromPartitions, r.FromGeneration, r.Partitions, r.Generation)
}

// Repartitions returns the Concerns whose number of partitions the update
// changes. Such an update is not for Apply: it is repartition.Run that runs it.
func (u *Update) Repartitions() []Repartition { return repartitionsOf(u.Current.GetConfig(), u.Wanted) }

func repartitionsOf(current, wanted *rkcyv1.PlatformConfig) []Repartition {
	var out []Repartition
	for _, have := range current.GetConcerns() {
		want, err := topology.ConcernOf(wanted, have.GetName())
		if err != nil || want.GetPartitions() == have.GetPartitions() {
			continue
		}
		out = append(out, Repartition{have.GetName(), have.GetPartitions(), want.GetPartitions(), have.GetGeneration(), want.GetGeneration()})
	}
	return out
}

// RepartitionTexts returns changes as a person should read them.
func RepartitionTexts(list []Repartition) []string {
	var out []string
	for _, r := range list {
		out = append(out, r.String())
	}
	return out
}

// succeed gives a Concern the generation that follows from the one before: the
// same, or a new one if the number of partitions changes. A new one has no topics: those of
// an attempt that came to nothing are passed over.
func succeed(p *rkcyv1.PlatformConfig, c, have *rkcyv1.ConcernConfig, topics map[string]int) {
	c.Generation, c.Retired = have.GetGeneration(), nil
	for _, r := range have.GetRetired() {
		c.Retired = append(c.Retired, proto.CloneOf(r))
	}
	if c.GetPartitions() == have.GetPartitions() {
		return
	}
	c.Retired = append(c.Retired, &rkcyv1.RetiredGeneration{Generation: have.GetGeneration(), Partitions: have.GetPartitions()})
	n := topology.NewNames(p)
	for {
		c.Generation++
		free := true
		for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState, topology.KindStorage, topology.KindJournal} {
			if _, exists := topics[n.Of(c.GetName(), kind, c.Generation)]; exists {
				free = false
			}
		}
		if free {
			return
		}
	}
}

func errNotHere(list []Repartition) error {
	return txn.Errorf(errcode.FailedPrecondition,
		"%s: this is done while the platform runs, with the command \"platform update\"; nothing was changed", strings.Join(RepartitionTexts(list), "; "))
}

package rollout

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// inheritPartitionKeys returns cfg with the published partition key of each Concern for which it states none, as in a
// file that the application has not completed. current may be nil.
func inheritPartitionKeys(cfg platformfile.Config, current *rkcyv1.PlatformConfig) platformfile.Config {
	for _, c := range cfg.GetConcerns() {
		_, stated := cfg.PartitionKey(c.GetName())
		if have, err := topology.ConcernOf(current, c.GetName()); err == nil && !stated {
			cfg = cfg.WithPartitionKey(c.GetName(), have.GetPartitionKey())
		}
	}
	return cfg
}

// checkKeyChange returns an error unless an update may give a published Concern the partition key of want.
func checkKeyChange(have, want *rkcyv1.ConcernConfig) error {
	// An older program still runs on an undivided Concern. If it made this update, its key would become permanent, and the
	// current release could never start again.
	from, to := topology.PartitionerOf(have), topology.PartitionerOf(want)
	if topology.IsUndivided(have) && want.GetPartitions() > 1 && from != logrecord.NoPartitionKey && from != to {
		return fmt.Errorf("the partition key of %s cannot be changed from %v to %v while it gets more partitions; "+
			"use the release with the published definition, or two updates", have.GetName(), from, to)
	}
	return topology.CheckPartitionKey(have, want.GetPartitionKey())
}

// forfeitedKeys returns a line for the plan if an update creates or divides Concerns that will have several partitions, but
// no partition key. current may be nil.
func forfeitedKeys(current, wanted *rkcyv1.PlatformConfig) []string {
	var names []string
	for _, name := range topology.WithoutPartitionKey(wanted) {
		have, _ := topology.ConcernOf(current, name) // nil if the Concern is new
		want, _ := topology.ConcernOf(wanted, name)
		if (have == nil || topology.IsUndivided(have)) && want.GetPartitions() > 1 {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"with several partitions, these can no longer gain a partition key: " + strings.Join(names, ", ")}
}

// checkColocation returns an error if equal partition keys could select different partition numbers. The Concerns
// that have a partition key, and the idempotency coordinator, need the same partition count.
func checkColocation(p *rkcyv1.PlatformConfig) error {
	hasKey := func(c *rkcyv1.ConcernConfig) bool { return topology.PartitionerOf(c) != logrecord.NoPartitionKey }
	i := slices.IndexFunc(p.GetConcerns(), hasKey)
	if i < 0 {
		return nil
	}
	first := p.GetConcerns()[i]
	var others []string
	for _, c := range p.GetConcerns() {
		switch {
		case c.GetPartitions() == first.GetPartitions():
		case hasKey(c):
			others = append(others, fmt.Sprintf("%s has %d", c.GetName(), c.GetPartitions()))
		case c.GetName() == p.GetIdempotencyCoordinator():
			others = append(others, fmt.Sprintf("%s, which stores the idempotency records, has %d", c.GetName(), c.GetPartitions()))
		}
	}
	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("%s has a partition key and %d partitions, but %s; "+
		"give them all the same number, so that equal partition keys are on the same worker",
		first.GetName(), first.GetPartitions(), strings.Join(others, ", and "))
}

package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// resolveIndex completes the index fields of c from the current configuration, which may be nil.
func resolveIndex(c *rkcyv1.ConcernConfig, current *rkcyv1.PlatformConfig) {
	if have, err := topology.ConcernOf(current, c.GetName()); err == nil {
		// A file that was not completed by the application lacks these fields.
		c.IndexOf, c.IndexLayout = cmp.Or(c.GetIndexOf(), have.GetIndexOf()), cmp.Or(c.GetIndexLayout(), have.GetIndexLayout())
		c.IndexAdded = have.GetIndexAdded() || have.GetIndexOf() != c.GetIndexOf()
		return
	}
	_, err := topology.ConcernOf(current, c.GetIndexOf())
	c.IndexAdded = err == nil
}

// indexChange describes how the definition of an index differs between two versions, or returns "". It returns an error
// if the change is not allowed.
func indexChange(have, want *rkcyv1.ConcernConfig) (string, error) {
	switch {
	case have.GetIndexOf() == want.GetIndexOf() && have.GetIndexLayout() == want.GetIndexLayout():
		return "", nil
	case have.GetIndexOf() == "":
		return fmt.Sprintf("declare %s as an index of %s", want.GetName(), want.GetIndexOf()), nil
	}
	return "", fmt.Errorf("the definition of index %s cannot be changed, because its lists would not match it; "+
		"give the new definition another stored_name", have.GetName())
}

// checkUnique returns an error if a configuration lacks a unique field that is active.
func checkUnique(s *registry.State, wanted *rkcyv1.PlatformConfig) error {
	var indexes []string
	for _, c := range wanted.GetConcerns() {
		indexes = append(indexes, c.GetName())
	}
	return s.CheckUnique(indexes, indexes)
}

// PrepareIndexDeletion plans an update that deletes an index, which must be closed and unused. The update is a
// repartitioning to no partitions; see docs/design/indexes.md#deleting-an-index. It has no such repartitioning if the
// index is not published.
func PrepareIndexDeletion(ctx context.Context, log kafka.Config, names topology.Names, index string) (*Update, error) {
	return prepare(ctx, log, names, func(s *registry.State) (*rkcyv1.PlatformConfig, error) {
		if s.Current == nil {
			return nil, txn.Errorf(errcode.NotFound, "platform %s is not published in environment %s", names.Platform, names.Environment)
		}
		p := proto.CloneOf(s.Current.GetConfig())
		i := slices.IndexFunc(p.GetConcerns(), func(c *rkcyv1.ConcernConfig) bool { return c.GetName() == index })
		if i < 0 {
			return p, nil
		}
		if err := checkUnused(ctx, log, names, s, index); err != nil {
			return nil, err
		}
		c := p.GetConcerns()[i]
		c.Retired = append(c.Retired, &rkcyv1.RetiredGeneration{Generation: c.GetGeneration(), Partitions: c.GetPartitions()})
		c.Generation++
		c.Partitions = 0
		p.Concerns = slices.Delete(p.Concerns, i, i+1)
		p.DeletedIndexes = append(p.DeletedIndexes, c)
		return p, nil
	})
}

// checkUnused returns an error unless a published Concern is an index that nothing needs.
func checkUnused(ctx context.Context, log kafka.Config, names topology.Names, s *registry.State, index string) error {
	refuse := func(reason string) error {
		return txn.Errorf(errcode.FailedPrecondition, "%s cannot be deleted, because %s", index, reason)
	}
	switch x := s.Index(index); {
	case x == nil:
		return refuse("it is not an index")
	case x.GetPhase() != rkcyv1.IndexState_PHASE_DECLARED:
		return refuse("it is in use; first deploy a release that has " + x.GetOf() + " without the index")
	case index == s.Current.GetConfig().GetIdempotencyCoordinator():
		return refuse("its partitions store the idempotency records")
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	alive, err := registry.Alive(ctx, admin, names)
	if err != nil {
		return err
	}
	for _, m := range s.Members() {
		if alive[m.GetId()] && slices.Contains(m.GetIndexes(), index) {
			return refuse("process " + m.GetClient() + " runs a release that has it; replace that process first")
		}
	}
	letters := logrecord.Partitions(names.DeadLetterTopic(index), 1)
	lows, err := admin.LowWatermarks(ctx, letters)
	if err != nil {
		return kafka.Unavailable(err)
	}
	ends, err := admin.EndOffsets(ctx, letters)
	if err != nil {
		return kafka.Unavailable(err)
	}
	if !maps.Equal(lows, ends) {
		return refuse("it has dead letters; redrive those that you need, and wait until they have expired")
	}
	return nil
}

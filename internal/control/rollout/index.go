package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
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
		c.IndexAdded = have.GetIndexAdded()
		if c.GetIndexLayout() == topology.RetiredLayout { // the application no longer knows the index's fields
			c.PartitionKey = have.GetPartitionKey()
		}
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
	case have.GetIndexOf() == want.GetIndexOf() && isRetirement(have, want):
		return "retire index " + want.GetName(), nil
	}
	return "", fmt.Errorf("the definition of index %s cannot be changed, because its lists would not match it; "+
		"mark the index as retired, and declare the new definition under another name", have.GetName())
}

func isRetirement(have, want *rkcyv1.ConcernConfig) bool {
	return want.GetIndexLayout() == topology.RetiredLayout && have.GetIndexLayout() != "" && have.GetIndexLayout() != topology.RetiredLayout
}

// checkRetirements returns an error if the update retires an index while a processor is running. That processor could
// still scan the index after a newer one has stopped maintaining it.
func (u *Update) checkRetirements(ctx context.Context) error {
	i := slices.IndexFunc(u.Current.GetConfig().GetConcerns(), func(have *rkcyv1.ConcernConfig) bool {
		want, err := topology.ConcernOf(u.Wanted, have.GetName())
		return err == nil && isRetirement(have, want)
	})
	if i < 0 {
		return nil
	}
	names := topology.NewNames(u.Wanted)
	state, err := registry.Read(ctx, u.log, names)
	if err != nil {
		return err
	}
	admin, err := kafka.NewAdmin(u.log)
	if err != nil {
		return err
	}
	defer admin.Close()
	alive, err := registry.Alive(ctx, admin, names)
	if err != nil {
		return err
	}
	for _, m := range state.Members() {
		if alive[m.GetId()] && slices.Contains(m.GetRoles(), registry.RoleProcess) {
			return txn.Errorf(errcode.FailedPrecondition, "index %s cannot be retired while processor %s is running, because that processor may still read it; stop all processors first",
				u.Current.GetConfig().GetConcerns()[i].GetName(), m.GetClient())
		}
	}
	return nil
}

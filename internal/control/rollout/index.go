package rollout

import (
	"cmp"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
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
		"give the new definition another name", have.GetName())
}

// checkUnique returns an error if a configuration lacks a unique field that is active.
func checkUnique(s *registry.State, wanted *rkcyv1.PlatformConfig) error {
	var indexes []string
	for _, c := range wanted.GetConcerns() {
		indexes = append(indexes, c.GetName())
	}
	return s.CheckUnique(indexes, indexes)
}

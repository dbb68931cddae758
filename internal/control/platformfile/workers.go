package platformfile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AllConcerns is the entry of without_partition_key that stands for every name.
const AllConcerns = "all"

// CheckWorkers returns an error if c asks for more than one worker while a Concern lacks a partition key, and is not
// listed as an exception. published may be nil.
func (c Config) CheckWorkers(published *rkcyv1.PlatformConfig) error {
	var setting string
	switch {
	case c.activeProcessors() != 1:
		setting = "active_processors is " + c.GetActiveProcessors()
	case c.GetProcessor().GetWorkers() > 1:
		setting = fmt.Sprint("processor.workers is ", c.GetProcessor().GetWorkers())
	default:
		return nil
	}
	names := topology.WithoutPartitionKey(c.Proto())
	// A file that the application has completed lists all that it uses, so a dropped index does not count. Any other file
	// can omit Concerns that are in use.
	if completed := len(c.visibility) > 0; !completed {
		omitted := slices.DeleteFunc(topology.WithoutPartitionKey(published), func(name string) bool { return c.concern(name) != nil })
		names = append(names, omitted...)
	}
	accepted := c.GetWithoutPartitionKey()
	names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(accepted, name) })
	if len(names) == 0 || slices.Contains(accepted, AllConcerns) {
		return nil
	}
	return fmt.Errorf("%s, but these have no partition key: %s. Their transactions would cross workers, which can be many "+
		"times slower than one worker. Give each Concern the option partition_key, and include that column in each index and "+
		"unique field; or accept the cost by listing the names in without_partition_key. "+
		"Further processes already serve as edges and standbys without this setting", setting, strings.Join(names, ", "))
}

package node

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// clientID returns the Kafka client ID of this process, from which operators can tell which process
// owns a partition.
func clientID(application string) string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return fmt.Sprintf("%s@%s:%d", application, host, os.Getpid())
}

// usedConcerns returns the Concerns that the node's processor and change handlers serve, in the
// application's order.
func (c Config) usedConcerns() []Concern {
	if len(c.Concerns) == 0 {
		return c.Application.AllConcerns()
	}
	return slices.DeleteFunc(c.Application.AllConcerns(), func(k Concern) bool {
		index := k.Mapping.Index
		return !slices.Contains(c.Concerns, k.Name) && (index == nil || !slices.Contains(c.Concerns, index.Of.Concern))
	})
}

// concernNames returns the names of usedConcerns.
func (c Config) concernNames() (names []string) {
	for _, k := range c.usedConcerns() {
		names = append(names, k.Name)
	}
	return names
}

// writtenTargets returns the targets that the node's storage workers write to, in
// the order of the platform file.
func (c Config) writtenTargets() []*platformv1.Target {
	if !c.Roles.Storage {
		return nil
	}
	all := slices.Clone(c.Platform.GetStorage().GetTargets())
	if len(c.Targets) == 0 {
		return all
	}
	return slices.DeleteFunc(all, func(t *platformv1.Target) bool { return !slices.Contains(c.Targets, t.GetName()) })
}

// writes reports whether the node's storage workers write to a target.
func (c Config) writes(t *platformv1.Target) bool { return slices.Contains(c.writtenTargets(), t) }

// usedTargets returns the targets that the node needs: those that it writes to, and the primary if
// it runs a processor.
func (c Config) usedTargets() []*platformv1.Target {
	used := map[string]bool{}
	for _, t := range c.writtenTargets() {
		used[t.GetName()] = true
	}
	if primary := c.Platform.Primary(); primary != nil && c.Roles.Processor {
		used[primary.GetName()] = true
	}
	return slices.DeleteFunc(slices.Clone(c.Platform.GetStorage().GetTargets()),
		func(t *platformv1.Target) bool { return !used[t.GetName()] })
}

// openedTargets returns usedTargets and, for an edge or a portal, every other target that has an
// address, so that its contents can be shown.
func (c Config) openedTargets() []*platformv1.Target {
	used := map[string]bool{}
	for _, t := range c.usedTargets() {
		used[t.GetName()] = true
	}
	return slices.DeleteFunc(slices.Clone(c.Platform.GetStorage().GetTargets()), func(t *platformv1.Target) bool {
		return !used[t.GetName()] && (!c.Roles.Portal && !c.Roles.Edge || t.GetDsn() == "")
	})
}

// checkServers returns an error if a server that the node needs has no address.
func (c Config) checkServers() error {
	used := map[string]bool{}
	for _, t := range c.usedTargets() {
		used[t.GetName()] = true
	}
	var unused []string
	for _, t := range c.Platform.GetStorage().GetTargets() {
		if !used[t.GetName()] && c.Roles != (Roles{}) {
			unused = append(unused, t.GetName())
		}
	}
	return c.Platform.CheckServers(unused...)
}

// checkSelection returns an error if c.Concerns or c.Targets contains an unknown name, or if the
// platform file does not allow the selection.
func (c Config) checkSelection() error {
	var concerns, targets []string
	for _, k := range c.Application.AllConcerns() {
		concerns = append(concerns, k.Name)
	}
	for _, t := range c.Platform.GetStorage().GetTargets() {
		targets = append(targets, t.GetName())
	}
	var err error
	if active := c.Platform.GetActiveProcessors(); c.Roles.Processor && len(c.usedConcerns()) < len(concerns) && active != "all" {
		err = fmt.Errorf("active_processors is %s, so a processor must serve every Concern; "+
			"remove --concern, or set active_processors: all", active)
	}
	return errors.Join(err, checkNames("Concern", c.Application.Name, c.Concerns, concerns),
		checkNames("storage target", "the platform file", c.Targets, targets))
}

func checkNames(kind, source string, wanted, known []string) error {
	var errs []error
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			errs = append(errs, fmt.Errorf("%s has no %s %q%s; available: %s",
				source, kind, name, suggest.Hint(name, known), strings.Join(known, ", ")))
		}
	}
	return errors.Join(errs...)
}

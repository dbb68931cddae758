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

// clientID names this process to the brokers, so that who owns a partition can
// be told.
func clientID(application string) string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return fmt.Sprintf("%s@%s:%d", application, host, os.Getpid())
}

// usedConcerns returns the Concerns that the node's processor and storage
// workers serve, in the order of the application.
func (c Config) usedConcerns() []Concern {
	if len(c.Concerns) == 0 {
		return c.Application.AllConcerns()
	}
	wanted := map[string]bool{}
	for _, name := range c.Concerns {
		wanted[name] = true
	}
	for _, k := range c.Application.Concerns {
		if wanted[k.Definition.Name] {
			for _, u := range k.Definition.Unique {
				wanted[u.Index] = true
			}
		}
	}
	return slices.DeleteFunc(c.Application.AllConcerns(), func(k Concern) bool { return !wanted[k.Definition.Name] })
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

// usedTargets returns the targets that any role of the node talks to: a
// processor reads from the primary, an edge needs none.
func (c Config) usedTargets() []*platformv1.Target {
	used := map[string]bool{}
	for _, t := range c.writtenTargets() {
		used[t.GetName()] = true
	}
	if primary := c.Platform.Primary(); primary != nil && c.Roles.Processor {
		used[primary.GetName()] = true
	}
	return slices.DeleteFunc(slices.Clone(c.Platform.GetStorage().GetTargets()), func(t *platformv1.Target) bool { return !used[t.GetName()] })
}

// shownTargets returns those, and for an edge and a portal also the others whose address is
// known: they show what is in them.
func (c Config) shownTargets() []*platformv1.Target {
	used := map[string]bool{}
	for _, t := range c.usedTargets() {
		used[t.GetName()] = true
	}
	return slices.DeleteFunc(slices.Clone(c.Platform.GetStorage().GetTargets()), func(t *platformv1.Target) bool {
		return !used[t.GetName()] && (!c.Roles.Portal && !c.Roles.Edge || t.GetDsn() == "")
	})
}

// checkServers reports missing addresses of servers that the node needs.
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

// checkSelection reports Concerns and targets that do not exist.
func (c Config) checkSelection() error {
	var concerns, targets []string
	for _, k := range c.Application.AllConcerns() {
		concerns = append(concerns, k.Definition.Name)
	}
	for _, t := range c.Platform.GetStorage().GetTargets() {
		targets = append(targets, t.GetName())
	}
	return errors.Join(unknown("Concern", c.Application.Name, c.Concerns, concerns),
		unknown("storage target", "the platform file", c.Targets, targets))
}

func unknown(what, where string, wanted, known []string) error {
	var faults []error
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			faults = append(faults, fmt.Errorf("%s has no %s %q%s; it has %s", where, what, name, suggest.Hint(name, known), strings.Join(known, ", ")))
		}
	}
	return errors.Join(faults...)
}

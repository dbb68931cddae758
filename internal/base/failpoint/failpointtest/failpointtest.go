// Package failpointtest activates failpoints. Only tests may import it, which test/depstest checks.
package failpointtest

import (
	"maps"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/internal/table"
)

// changing serializes the changes of the table.
var changing sync.Mutex

// change replaces the table with a copy modified by fn.
func change(fn func(*table.Table)) {
	changing.Lock()
	defer changing.Unlock()
	old := table.Load()
	next := &table.Table{Points: map[string]*table.Point{}, Off: old.Off, Drops: map[string]func(any) bool{}}
	maps.Copy(next.Points, old.Points)
	maps.Copy(next.Drops, old.Drops)
	fn(next)
	table.Active.Store(next)
}

// Points returns the failpoints on the commit paths of processors and storage workers.
func Points() []failpoint.Name {
	return []failpoint.Name{
		failpoint.CommitBefore, failpoint.CommitAfter, failpoint.CommitSent, failpoint.DatabaseBeforeCommit, failpoint.DatabaseAfterCommit,
	}
}

// Set arranges for the nth hit of a failpoint, counting from 1, to call do once.
func Set(name failpoint.Name, n int, do func()) {
	p := &table.Point{Do: do}
	p.Left.Store(int64(n))
	change(func(t *table.Table) { t.Points[string(name)] = p })
}

// Armed reports whether a failpoint is set and has not fired yet.
func Armed(name failpoint.Name) bool {
	p := table.Load().Points[string(name)]
	return p != nil && p.Left.Load() > 0
}

// Disable turns off a mechanism in the whole process.
func Disable(s failpoint.Switch) {
	change(func(t *table.Table) { t.Off = table.With(t.Off, string(s)) })
}

// With returns a copy of disabled that also has s. It affects only the components that are given the result, so
// parallel tests can use it.
func With(disabled failpoint.Switches, s failpoint.Switch) failpoint.Switches {
	return table.With(disabled, s)
}

// Drop makes processors discard the messages for topic that satisfy match. They are discarded before they get a
// sequence number, so receivers see no gap. A nil match removes the rule.
func Drop(topic string, match func(message any) bool) {
	change(func(t *table.Table) { t.Drops[topic] = match })
}

// Reset deactivates all failpoints, switches and drop rules.
func Reset() { table.Active.Store(nil) }

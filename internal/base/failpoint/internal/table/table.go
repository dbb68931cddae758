// Package table holds the active failpoints. It is internal, so that the compiler lets only package failpointtest
// change them. Package failpoint reads them.
package table

import (
	"slices"
	"sync/atomic"
)

// Table lists the active failpoints. It is replaced, never modified.
type Table struct {
	Points map[string]*Point
	Off    Set[string]
	Drops  map[string]func(message any) bool // by topic
}

// Point is a function that runs when Left reaches 0.
type Point struct {
	Left atomic.Int64
	Do   func()
}

// Active is the table of the process, normally nil. It is global so that the packages that contain failpoints need no
// parameters for tests.
var Active atomic.Pointer[Table]

// Load returns the active table, which is empty if there is none.
func Load() Table {
	if t := Active.Load(); t != nil {
		return *t
	}
	return Table{}
}

// Set is an immutable set of names. It has no method that adds one, because other packages can call its methods.
type Set[T ~string] struct{ names []string }

// Has reports whether name is in the set.
func (s Set[T]) Has(name T) bool { return len(s.names) > 0 && slices.Contains(s.names, string(name)) }

// With returns a copy of s that also has name.
func With[T ~string](s Set[T], name T) Set[T] {
	return Set[T]{append(slices.Clip(s.names), string(name))}
}

// Convert changes the type of the names.
func Convert[T ~string](s Set[string]) Set[T] { return Set[T](s) }

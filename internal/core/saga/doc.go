// Package saga drives sagas on top of the engine, which knows only atomic units and timers.
//
// Driver answers the engine's questions (see package driver). It replays the saga's function to learn the next steps,
// has the engine run each step as a unit, and undoes the completed steps after a failure. A sleep, a wait for an
// instance, an external call and a stuck saga are timers. All progress is in the visit; progress.go has its transitions,
// and package txnstate the functions that read it.
//
// Like the engine, the package is deterministic and does no I/O, except in Call.Run, which the worker calls. It must
// not import package engine. See docs/design/sagas.md.
package saga

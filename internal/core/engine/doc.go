// Package engine is the state machine that runs transactions on the partitions of one worker.
//
// An Engine does no I/O, and its output depends only on its input, so the simulation in this package can replay any
// failure from a seed. A suspended function has a goroutine (see txnfunc.Coroutine), but runs only while the engine
// waits for it, or after Discard. Package processor connects the engine to Kafka, and package memrunner runs it in
// memory for the unit tests of applications.
//
// The engine knows calls, locks, timers, the cache, idempotency keys and cuts. It leaves two questions to others:
//
//	what does a call mean?               package modelapi, implemented by package datamodel
//	what follows when a unit has ended?  package driver, implemented there and by package saga
//
// To learn the protocol, read the traces in testdata/traces, starting with README.md. They show what
// each worker consumes and commits during a trade, a lock conflict, a takeover and a retry.
//
// # Input and output
//
// Like the core of etcd's raft package, the engine has one input and one output. Step takes an Input
// and adds its effects to the batch being built; Ready returns that Batch. The caller loops:
//
//	e.Step(engine.Input{Now: time.Now, Records: records}) // while e.Room() > 0
//	e.Tick()
//	// After either: while e.Halted(), write e.PoisonCandidates and call e.Resume().
//	// Run each of e.Loads() in the background, and pass it to a later Step.
//	b, err := e.Ready(checkpoint)
//	// Set b.Offset, and append b.Marshal(nil) to the journal. This is the commit point.
//	calls := e.Committed()
//	// Start the calls. Send b.Messages, then b.Responses; send b.Changes and b.StateRecords.
//	checkpoints := e.Delivered(b, last, position)
//	e.Reuse(b.Release())
//	// Write the checkpoints, and report the result to CheckpointWritten or CheckpointFailed.
//
// Step may run again as soon as Ready has returned, so one batch is built while the previous one
// is committed. The engine applies changes to its memory at once and cannot roll them back. If a
// commit or a send fails, the caller calls Discard, creates a new engine, and takes its partitions
// over from the log like any other worker.
//
// # Ownership
//
// A Restorer rebuilds a partition from the log, and Adopt adds it to an engine. To hand a partition
// over in order, deliver a checkpoint batch, write the FinalCheckpoints, and Drop it. A standby
// prepares for a takeover with a WarmCopy. A Mover converts the logs of a Concern to another number of
// partitions.
//
// # Inspection
//
// Status, Waiting, Conditions, Room, Pending, Backlogged, Dirty and NextDue do not affect the output.
// View serves direct reads. It is the only part of an engine that other goroutines may use; package watch serves the Watchdog.
//
// # Callbacks
//
// The engine cannot measure the running time of the application's code, so two callbacks have clocks, and their answers
// count as input. Config.Watchdog stops a function that runs for too long, and Config.Budgets refuses or postpones the
// work of a caller who is over budget. Config.Paused, Config.IdempotencyWindow and Config.Router look up settings, which
// are input too. Config.Observer and Config.OnMiss are only notified. No callback may wait for I/O.
//
// # Structure
//
// The state of a partition is divided among parts, each of which persists itself in the state log:
//
//	cache        instances, unflushed changes and the view for direct reads
//	locktable    locks, write intents, waiters, turns to restart and the reservations of parked runs
//	timers       visits that wait for a time, an external call or an operator; the scheduled calls that are due soon
//	idempotency  records of idempotency keys
//	statelog     the state log itself
//
// The logic is divided among components that an Engine wires together. A record passes through them
// in this order, which is also a good order for reading:
//
//	decoder      decodes and validates it
//	loader       requests missing rows, for which visits then wait (loader.go, load.go, load_waiter.go)
//	dispatcher   drops duplicates and routes the message by its kind
//	direct run   ends a new request at once if it need not wait or travel (direct.go, direct_call.go); otherwise:
//	executor     admits, runs, forwards and resolves visits (executor.go, admission.go, visit.go, resolution.go)
//	run          runs the function of a visit (run.go); both paths then share the rest
//	calls        run on handles of their rows (call.go, rows.go)
//	runner       passes calls to the model
//	output       collects the resulting records
//
// The executor delegates to keyCoordinator for idempotency keys, loadWaiters for cache misses, crashTracker for
// handlers that kill their process, and the drivers (follow.go, site.go). None of them refers to the executor.
//
// A function normally continues by being replayed. The executor keeps it in memory instead if it keeps missing the cache
// (parked_run.go), or if it is a long saga that need not wait (kept_function.go).
//
// # Invariants
//
// The engine asserts its invariants in production. After a violation it ignores input and closes
// its views, and Ready returns an *invariant.Violation that names the partition. The caller discards
// the engine and stops that partition.
//
// The package must not use cgo, or import the data model, access rules, sagas, storage or Kafka, even indirectly.
package engine

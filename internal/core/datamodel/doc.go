// Package datamodel defines what a call means: handlers, the built-in commands, visibility rules, preconditions, unique
// fields, references, indexes, events and repairs. It implements the interfaces of package modelapi, through which the
// engine runs every call. Start reading at Command.Execute.
//
// A data feature either changes the value that a call stores, like Definition.Fit, or adds steps to the transaction,
// like an index. Neither needs a change in the engine, which locks, replays and commits added steps like any others.
//
// The package is deterministic, and must not import the engine.
package datamodel

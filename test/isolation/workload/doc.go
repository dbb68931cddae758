// Package workload runs transactions on a few hot lists and registers against real processors,
// injects faults, and records a history for package isolation to check.
//
// The application has no database. The instances of list_a and list_b are lists, and those of register
// are registers. The instances of element form lists in a secondary index. Processors run in this process and, if Config.Child is set,
// in a child process that is killed repeatedly.
//
// A transaction is a single command, a fixed list of steps, or a random program that a transaction function
// interprets. The steps of a program depend on what it reads, so its response lists them.
//
// It is a package instead of a test because the tests of several packages use it.
package workload

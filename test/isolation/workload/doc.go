// Package workload runs transactions on a few hot lists and registers against real processors,
// injects faults, and records a history for package isolation to check.
//
// The application has three Concerns and no database. The instances of list_a and list_b are lists,
// and those of register are registers. Processors run in this process and, if Config.Child is set,
// in a child process that is killed repeatedly.
//
// It is a package instead of a test because the tests of several packages use it.
package workload

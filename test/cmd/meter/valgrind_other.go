//go:build !amd64

package main

// requestOfValgrind does nothing, because checkMachine refuses this architecture.
func requestOfValgrind(*[6]uint64) {}

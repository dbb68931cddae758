// Package disk simulates a power loss, on Linux.
package disk

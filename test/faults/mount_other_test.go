//go:build !linux

package faults

import "testing"

func mountSmall(t *testing.T, _, _ string) {
	t.Helper()
	t.Skip("only Linux has tmpfs")
}

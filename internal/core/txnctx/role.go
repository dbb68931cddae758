package txnctx

import (
	"bytes"
	"context"
)

// RoleResult returns the result of txnctx.CommandRole. stored is the caller's role in the membership, and kept is the
// result of txnstate.KeptRole.
func RoleResult(stored, kept string) []byte {
	if kept == "" || kept == stored {
		return []byte(stored)
	}
	return []byte(kept + "\x00" + stored) // no role contains a NUL
}

// CommandRole is the command of the generated method RequireRole. Only the Concern of the memberships has it. A function
// leaves the user's part of the key empty, and its Tx fills that in.
const CommandRole = "rkcy.role"

// Unrestricted is what a function gets from CommandRole if its caller is not an end user. No RoleResult equals it.
const Unrestricted = "\x00"

type sharersKey struct{}

// WithSharers returns a context in which the run of a live query has the given Transaction.sharers.
func WithSharers(ctx context.Context, names []string) context.Context {
	return context.WithValue(ctx, sharersKey{}, names)
}

// SharersOf returns the argument of WithSharers, or nil.
func SharersOf(ctx context.Context) []string {
	names, _ := ctx.Value(sharersKey{}).([]string)
	return names
}

// RolesIn decodes a RoleResult. effective is the role with which the transaction acts.
func RolesIn(result []byte) (effective, stored string) {
	first, second, differ := bytes.Cut(result, []byte{0})
	if !differ {
		second = first
	}
	return string(first), string(second)
}

package txnctx

import "bytes"

// RoleResult returns the result of txnctx.CommandRole. stored is the caller's role in the membership, and kept is the
// result of txnstate.KeptRole.
func RoleResult(stored, kept string) []byte {
	if kept == "" || kept == stored {
		return []byte(stored)
	}
	return []byte(kept + "\x00" + stored) // no role contains a NUL
}

// CommandRole is the command of the generated method RequireRole. Only the Concern of the memberships has it.
const CommandRole = "rkcy.role"

// RolesIn decodes a RoleResult. effective is the role with which the transaction acts.
func RolesIn(result []byte) (effective, stored string) {
	first, second, differ := bytes.Cut(result, []byte{0})
	if !differ {
		second = first
	}
	return string(first), string(second)
}

package logrecord

import rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

// Interrupts reports whether a change deletes or replaces an instance.
func Interrupts(c *rkcyv1.Change) bool { return InterruptsAt(c.GetAfter().GetVersion(), c.GetOrigin()) }

// InterruptsAt is Interrupts for a change to the given version.
func InterruptsAt(version uint64, origin rkcyv1.Origin) bool {
	return version == 0 || origin == rkcyv1.Origin_ORIGIN_REPLACED
}

// CombinedOrigin returns the origin of a change that replaces consecutive changes of one key. first is the
// origin of the earliest of them, and interrupted is true if Interrupts holds for any.
func CombinedOrigin(first rkcyv1.Origin, interrupted bool) rkcyv1.Origin {
	if interrupted && first != rkcyv1.Origin_ORIGIN_CREATED {
		return rkcyv1.Origin_ORIGIN_REPLACED
	}
	return first
}

// Subject identifies what a change overwrites within its Concern: an instance, or the name of a scheduled call. It is
// empty for other records.
func Subject(c *rkcyv1.Change) string {
	if p := c.GetPending(); p.GetName() != "" {
		return p.GetKey() + "\x00" + p.GetName() // no key contains NUL
	}
	return c.GetKey()
}

// Package access decides what an end user may see and change. It is the only implementation of the visibility
// rules of Concerns: the engine, the read paths and the gateway all use it. See docs/design/edge.md#visibility-rules.
// It also masks sensitive fields for staff.
//
// The package is deterministic, and must not depend on the engine or the edge.
package access

// Package registry reads and writes the platform topic: published versions, members and their
// acknowledgements, pauses, schedules and the audit log. Every process derives the same State from
// it.
//
// It must not depend on Concerns' logic, on storage or on the edge.
package registry

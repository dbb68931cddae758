// Package limit keeps one caller from taking what all callers share. There are three ways to do so, and a new limit
// should be one of them:
//
//   - Capacity refuses. It suits whatever occupies memory while it waits, such as a request. See package admission.
//   - A budget charges. It suits work whose cost is known only afterward. See package budget.
//   - The fair Queue waits. It suits admitted work that needs one of a few places, such as a connection or a core.
//
// See docs/design/limits.md. The package must not depend on the engine or the edge, which both use it.
package limit

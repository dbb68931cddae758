// Package erasure removes the data of deleted instances from the rest of the platform.
//
// Records cannot be removed from the middle of a topic, so erasure relies on every copy having a
// bounded lifetime. Erase first establishes a time after which no new copy is made: the instances are
// deleted, no unfinished transaction names them, and every reader has consumed their records. It then
// deletes the copies in the history and the idempotency records, and records the time in the
// audit log. The erasure is complete when no store has anything from before that time. Check tests only
// this condition, so it does not need the erased keys.
//
// See docs/design/limits.md#erasure. The package must not depend on the processor, the edge or the admin
// service.
package erasure

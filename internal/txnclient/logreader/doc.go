// Package logreader answers the question "what happened to this transaction?" from the log. The
// status API, lock resolution, the portal and the history all use it,
// so they interpret records in the same way.
//
//	Log ─► Reader ─► records ─► Decoder ─► entries ─► Transaction ─► State
//
// A Reader scans ranges of a Log. A Decoder drops duplicate and superseded records and turns the
// rest into entries. Transaction is the reducer: it folds entries into a state, regardless of how
// partitions are interleaved. Callers that read only responses can use Outcome instead.
//
// The Decoder and the reducer are pure: they do no I/O and read no clock. The package must not
// depend on the Kafka client, because the edge imports it. Package kafkalog implements Log.
package logreader

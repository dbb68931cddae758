// Package store is an edge's persistent key-value store, in which each key has its own time to live (TTL). Use it for
// values that belong to one edge and should survive its restart, such as the responses of a slow service.
//
//	s := edge.ServerFrom(ctx).Store()
//	err := s.Put("rates/EUR", rates, time.Hour)
//	rates, found, err := s.Get("rates/EUR")
//
// A value that Put has accepted stays until it expires or is deleted, even if the process is killed or the power fails.
// Writes run one at a time, and each waits for the disk. Reads run concurrently. A full store rejects writes; it never
// evicts a value.
//
// The store is not replicated, and takes no part in transactions. Backups and erasure do not reach it, and a value that
// is gone may remain in its file until later writes displace it. Keep personal data, and data that must not be lost, in
// a Concern instead. The platform keeps nothing in the store.
package store

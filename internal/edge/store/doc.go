// Package store is an on-disk key-value cache. An edge uses it to keep the outcomes of its
// transactions across restarts, which saves reading them from the log.
//
//	s, err := store.Open(store.Config{Dir: "/var/lib/rpg/edge"})
//	defer s.Close()
//	s.Put(id[:], response)
//	value, ok := s.Get(id[:])
//
// The store is bounded by size and age and may lose any value at any time, so callers must handle
// misses. A corrupt database is moved aside and replaced by an empty one. The package knows nothing
// about transactions, gossip or gRPC.
package store

// Package store is an on-disk key-value cache for an application's edge services. Use it for values that are
// expensive to compute or fetch, and that should survive a restart of the process.
//
//	s, err := store.Open(store.Config{Dir: "/var/lib/rpg/edge"})
//	defer s.Close()
//	s.Put(key, value)
//	value, ok := s.Get(key)
//
// The store is local to one process, is bounded by size and age, and may lose any value at any time, so callers
// must handle misses. Writes are asynchronous and take no part in transactions. A corrupt database is moved aside
// and replaced by an empty one.
//
// The platform keeps nothing in a store, and erasure does not reach it. Keep data that must not be lost in a
// Concern instead; see package concern.
package store

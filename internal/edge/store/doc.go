// Package store keeps what an edge would otherwise have to ask the log for, on
// disk, across restarts: how transactions ended that it has submitted.
//
//	s, err := store.Open(store.Config{Dir: "/var/lib/rpg/edge"})
//	defer s.Close()
//	s.Put(id[:], response)
//	value, ok := s.Get(id[:])
//
// It is a cache. It is bounded by bytes and by age, it may lose anything at any
// time, and what is damaged is put aside and begun anew; the log is the truth. It
// knows nothing of transactions, gossip or gRPC. Who uses it must do without.
package store

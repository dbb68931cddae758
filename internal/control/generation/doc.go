// Package generation carries the components of a process across repartitions.
//
// A repartition gives a Concern a new generation of topics and retires the previous one. A reader of
// the storage topic, which is a storage target or a change handler, has passed a retired generation
// once it has applied all of that generation's changes.
//
//   - A Tracker stops the processor during a repartition, and restarts it on the new topics.
//   - A Follower moves a reader from one generation to the next, in order.
//   - AppliedOffsets tells from a database which generations it has passed, and Progress tells the
//     same from group offsets.
//   - Primary keeps a processor from loading instances from a database that is incomplete.
//
// Package repartition performs the repartition itself. This package must not depend on the
// processor or on storage.
package generation

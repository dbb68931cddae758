// Package generation moves the components of a process to the new topics after a repartition.
//
// A repartition gives a Concern a new generation of topics and retires the previous one. In this
// package, a reader is a storage target or a change handler that consumes the storage topic. A
// reader has "passed" a retired generation once it has applied all of that generation's changes.
//
//   - A Tracker stops the processor during a repartition, and restarts it on the new topics.
//   - A Follower moves a reader from one generation to the next, in order.
//   - AppliedOffsets queries a database to determine which generations it has passed. Progress
//     determines the same from consumer group offsets.
//   - Primary keeps a processor from loading instances from a database that is incomplete.
//
// Package repartition performs the repartition itself. This package must not depend on the
// processor or on storage.
package generation

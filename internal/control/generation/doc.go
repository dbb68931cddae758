// Package generation moves the components of a process to the new topics after a repartition.
//
// A repartition gives a Concern a new generation of topics and retires the previous one. In this
// package, a reader is a storage target or a change handler that consumes the storage topic. A
// reader has "passed" a retired generation once it has applied all of that generation's changes.
//
//   - A Tracker stops the processor during a repartition, and restarts it on the new topics.
//   - A Follower moves a change handler from one generation to the next, in order. A storage worker
//     needs none, because it reads all generations at once.
//   - Progress determines from consumer group offsets which generations a reader has passed.
//
// Package repartition performs the repartition itself. This package must not depend on the
// processor or on storage.
package generation

// Package rpgtest runs the rpg on nodes in the test's process. A test picks one of two fixtures:
//
//   - [Platform], for tests of how nodes start, cooperate, repartition and clean up.
//   - [SagaPlatform] adds sagas, a schedule and a movable clock, for tests of features over gRPC, HTTP and the command
//     line.
package rpgtest

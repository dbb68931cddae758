// Package inprocess tests platforms whose nodes run in the test's process, on a broker and PostgreSQL. The tests are in
// one package so that one binary is linked, and harness_test.go deploys and starts all of their platforms.
//
// A test picks the fixture for its application:
//
//   - world is the rpg, for tests of how nodes start, cooperate, repartition and clean up.
//   - scene adds sagas, a schedule and a movable clock, for tests of features over gRPC, HTTP and the command line.
//   - site adds the web portal, for the tests named TestBrowser…, which need Chromium. With -screenshots DIR, they
//     save pictures of every page, at desktop and phone widths.
//   - depot runs different releases of an application with indexes, for the tests in index_*_test.go.
package inprocess

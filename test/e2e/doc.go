// Package e2e tests the real rpg binary with a real PostgreSQL. The tests use it over gRPC,
// HTTP and the command line, and kill it without warning.
//
// Each test uses one of two kinds of broker:
//
//   - TestEmbedded…: the broker inside "rpg run --embedded", which dies with the process
//     and recovers from its data directory.
//   - TestServers…: the Apache Kafka named by RKCY_TEST_KAFKA. If that is unset, an
//     embedded broker in the test process replaces it, so that a plain "go test" runs
//     the same cases.
//
// test/cmd/run runs both variants. Each test has a unique platform name, so tests can share a broker.
package e2e

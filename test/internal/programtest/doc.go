// Package programtest builds real programs, such as the rpg, and runs them with a real PostgreSQL. Tests use them over
// gRPC, HTTP and the command line, and kill them without warning. Its paths assume a package directly under test/.
//
// A test uses one of two kinds of broker, and is named accordingly:
//
//   - TestEmbedded…: the broker inside "rpg run --embedded", which dies with the process
//     and recovers from its data directory.
//   - TestServers…: the Apache Kafka named by RKCY_TEST_KAFKA. If that is unset, an
//     embedded broker in the test process replaces it, so that a plain "go test" runs
//     the same cases.
//
// test/cmd/run runs both variants. Each test has a unique platform name, so tests can share a broker.
//
// A test named TestDrill… also requires that status and the alerts notice each outage, and that "db verify" finds no
// difference at its end.
package programtest

// Package faults is the fault suite. It tests the behavior that docs/faults.md describes.
//
// Each scenario runs a small application in separate processes (processor, storage worker, edge) on
// three Apache Kafka brokers and PostgreSQL, drives it over gRPC, and injects faults. The
// application has lists, counters, and two Concerns of accounts between which amounts are
// transferred. Each operation leaves its unique number in every instance that it changes. Clients
// record each outcome as ok, failed or unknown. After the faults, the suite checks that:
//
//   - ok operations took effect once, failed ones never, and unknown ones at most once,
//     each in all its instances or in none;
//   - all responses for one idempotency key are equal;
//   - the versions of each instance in the change feed are consecutive;
//   - the change feed, the database and reads through every edge agree, and the total
//     balance is unchanged;
//   - package isolation finds no anomaly;
//   - no locks remain, and enough operations succeeded.
//
// "make chaos" runs all scenarios. A plain "go test" runs only the tests that do not need Apache
// Kafka, such as those of the proxies.
package faults

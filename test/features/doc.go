// Package features contains end-to-end tests of sagas, idempotency keys, cancellation, delayed
// starts and inspection. They run the rpg example on real servers, and use it over gRPC, HTTP and
// the command line.
package features

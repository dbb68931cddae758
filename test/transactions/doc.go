// Package transactions tests the ways in which work starts and continues on running nodes: functions, sagas, idempotency
// keys, scheduled calls, schedules, sources, change handlers and redrives.
package transactions

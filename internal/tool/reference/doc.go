// Package reference makes the pages of docs/reference from the source: the
// command lines and what they print as JSON, the platform file, and the options of
// .proto files. A test fails when a page is stale; go test ./internal/tool/reference -update writes them.
// docs/reference/metrics.md is made by internal/telemetry.
package reference

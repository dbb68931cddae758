// Package reference generates the pages of docs/reference from the source: the commands and their
// JSON output, the platform file, and the .proto options. A test fails when a page is stale; go
// test ./internal/tool/reference -update rewrites the pages. Package telemetry generates
// docs/reference/metrics.md.
package reference

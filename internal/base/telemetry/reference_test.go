package telemetry_test

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
)

var update = flag.Bool("update", false, "write docs/reference/metrics.md")

func TestReferenceIsUpToDate(t *testing.T) {
	const page = "../../../docs/reference/metrics.md"
	want := reference()
	if *update {
		if err := os.MkdirAll("../../../docs/reference", 0o750); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(page, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(page); err != nil || string(got) != want {
		t.Errorf("%s is stale (%v); run go test ./internal/base/telemetry -update", page, err)
	}
}

// reference returns the catalogue as a page of the documentation.
func reference() string {
	var b strings.Builder
	b.WriteString("# Metrics\n\n" +
		"<!-- Generated from catalogue.go by go test ./internal/base/telemetry -update. Do not edit. -->\n\n" +
		"A process exports the metrics below, and the usual `go_*` and `process_*` metrics of a Go program.\n" +
		"[Operate a platform](../guide/operations.md#collect-metrics-and-traces) explains how to collect them.\n" +
		"A name that ends in `_total` is a counter. Any other metric is a gauge, unless it is marked as a histogram.\n" +
		"Labels never contain keys or ids, so the number of series does not grow with your data.\n")
	for _, role := range []string{telemetry.RoleAll, telemetry.RoleEdge, telemetry.RoleProcessor, telemetry.RoleStorage} {
		fmt.Fprintf(&b, "\n## %s%s\n\n| metric and labels | description |\n|---|---|\n", strings.ToUpper(role[:1]), role[1:])
		for _, m := range telemetry.Catalogue() {
			if m.Role != role {
				continue
			}
			name, help := m.PrometheusName(), m.Help
			if len(m.Labels) > 0 {
				name += "{" + strings.Join(m.Labels, ", ") + "}"
			}
			if m.Kind == telemetry.KindHistogram {
				help = "*Histogram.* " + help
			}
			fmt.Fprintf(&b, "| `%s` | %s |\n", name, help)
		}
	}
	return b.String()
}

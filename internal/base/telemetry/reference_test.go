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
	b.WriteString(`# Metrics

Made from the source (` + "`internal/base/telemetry/catalogue.go`" + `) by ` + "`go test ./internal/base/telemetry -update`" +
		`; a test fails when this page is
stale, another one when a running platform has other metrics or labels than these. ` +
		`How to get them: [Operate a platform](../guide/operations.md#collect-metrics-and-traces).

Besides these there are the usual ` + "`go_*` and `process_*`" +
		` of a Go program. No label has a key or an id: each has as many values as the
application, the platform file or the program has names for.
`)
	for _, role := range []string{telemetry.RoleAll, telemetry.RoleEdge, telemetry.RoleProcessor, telemetry.RoleStorage} {
		fmt.Fprintf(&b, "\n## %s%s\n\n| metric | kind | labels | |\n|---|---|---|---|\n", strings.ToUpper(role[:1]), role[1:])
		for _, m := range telemetry.Catalogue() {
			if m.Role != role {
				continue
			}
			labels := make([]string, len(m.Labels))
			for i, l := range m.Labels {
				labels[i] = "`" + l + "`"
			}
			fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", m.PrometheusName(), m.Kind, strings.Join(labels, " "), m.Help)
		}
	}
	return b.String()
}

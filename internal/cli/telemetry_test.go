package cli

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

func TestTelemetryFlags(t *testing.T) {
	for want, f := range map[string]telemetryFlags{
		"not host:port":     {metrics: "9000"},
		"neither host:port": {otlp: "collector"},
		"between 0 and 1":   {ratio: 2},
	} {
		if err := f.check(); err == nil || program.ExitCode(err) != edgecmd.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", f, err)
		}
	}
	f := telemetryFlags{metrics: metricsOff, ratio: 1}
	if err := f.check(); err != nil || f.config("").MetricsListen != "" || len(f.args(roleEdge)) > 0 {
		t.Errorf("off: %v, %q", err, f.args(roleEdge))
	}
	f = telemetryFlags{metrics: "127.0.0.1:11372", otlp: "collector:4317", ratio: .5}
	want := []string{"--metrics-listen", "127.0.0.1:11374", "--otlp-endpoint", "collector:4317", "--trace-ratio", "0.5"}
	if got := f.args(roleEdge); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	if got := (&telemetryFlags{metrics: "127.0.0.1:0"}).args(roleStorage); !slices.Equal(got, []string{"--metrics-listen", "127.0.0.1:0"}) {
		t.Errorf("%q", got)
	}
}

func TestProfilesAreRefusedIfOnlyTokensMayAuthenticate(t *testing.T) {
	file, err := platformfile.Parse([]byte("name: game\nconcerns: [{name: player}]"), "file")
	if err != nil {
		t.Fatal(err)
	}
	open := func(service.Host) (service.Opened, error) { return service.Opened{}, nil }
	mayIssue := node.Application{Services: []node.Service{{Open: open}}}
	waived := devtoken.New()
	waived.Mode = devtoken.Open
	for name, c := range map[string]struct {
		node    node.Config
		refused bool
	}{
		"no service has Open": {node.Config{Platform: file}, false},
		"a service has Open":  {node.Config{Platform: file, Application: mayIssue}, true},
		"development mode":    {node.Config{Platform: file, Application: mayIssue, DevTokens: waived}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := telemetryFlags{metrics: "127.0.0.1:0"}
			p, err := f.start(t.Context(), &serveConfig{node: c.node})
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close(t.Context())
			response, err := http.Get("http://" + p.Addr() + "/debug/pprof/goroutine")
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			body, _ := io.ReadAll(response.Body)
			served, namesRemedy := response.StatusCode == http.StatusOK, strings.Contains(string(body), "edge.auth.keys")
			if served == c.refused || namesRemedy != c.refused {
				t.Errorf("got %s: %.200q", response.Status, body)
			}
		})
	}
}

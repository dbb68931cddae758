package gateway_test

import (
	"net/http"
	"strings"
	"testing"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// The response continues the client's trace on every protocol, even for a rejected request. Its
// traceparent names the edge's span if tracing is on, and the client's span otherwise.
func TestContractTrace(t *testing.T) {
	const id = "0af7651916cd43dd8448eb211c80319c"
	const trace = "00-" + id + "-b7ad6b7169203331-01"
	for _, traced := range []bool{false, true} {
		cfg := edge.Config{}
		if traced {
			cfg.TracerProvider = sdktrace.NewTracerProvider()
		}
		o := newOwner(t)
		s := startServices(t, cfg, o.service(t))
		o.set("p", 3)
		for _, w := range ways() {
			for name, a := range map[string]ask{
				"success": {player: "p"}, "refused": {player: "p", match: `"9"`}, "bad": {player: "p", match: "9"},
			} {
				a.method, a.trace = readPlayer, trace
				got, err := w.ask(t.Context(), s, a)
				if err != nil {
					t.Fatal(err)
				}
				if (got.status == nil) != (name == "success") || !strings.HasPrefix(got.trace, "00-"+id+"-") ||
					(got.trace == trace) == traced {
					t.Errorf("%s, %s, traced %v: %q, %v", w.name, name, traced, got.trace, got.status)
				}
			}
			got, err := w.ask(t.Context(), s, ask{method: readPlayer, player: "p", trace: "00-zz"})
			if err != nil || got.status != nil || (got.trace != "") != traced {
				t.Errorf("%s: invalid traceparent: %q %v %v", w.name, got.trace, got.status, err)
			}
		}
		// A request for an unknown path echoes its trace too.
		if a := s.do(http.MethodGet, "/v1/nothing", "", "Traceparent", trace); a.Code != 404 || a.Header.Get("Traceparent") != trace {
			t.Errorf("%d %v", a.Code, a.Header)
		}
		long := "01" + trace[2:] + "-" + strings.Repeat("x", 8000) // a later version may add fields
		if a := s.do(http.MethodGet, "/v1/nothing", "", "Traceparent", long); a.Header.Get("Traceparent") != trace {
			t.Errorf("%d %.200v", a.Code, a.Header)
		}
		if a := s.do(http.MethodGet, "/v1/nothing", "", "Traceparent", "00-zz"); a.Header.Get("Traceparent") != "" {
			t.Errorf("%d %v", a.Code, a.Header)
		}
	}
}

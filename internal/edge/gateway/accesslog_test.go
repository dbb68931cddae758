package gateway_test

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// line is a parsed access log line.
type line struct {
	Level, Msg, Protocol, Method, Path, Peer, Principal string
	Code                                                any
	MS                                                  *float64
	Bytes                                               int
	TxnID                                               string `json:"txn_id"`
	TraceID                                             string `json:"trace_id"`
}

func (l *logs) json(level slog.Level) *slog.Logger {
	return slog.New(slog.NewJSONHandler(l, &slog.HandlerOptions{Level: level}))
}

// lines returns the logged requests, excluding WebSocket upgrades.
func (l *logs) lines(t *testing.T) (out []line) {
	t.Helper()
	for text := range strings.Lines(l.String()) {
		var one line
		if err := json.Unmarshal([]byte(text), &one); err != nil {
			t.Fatal(err, text)
		}
		if one.Msg == "request" && one.Path != edge.SocketPath {
			out = append(out, one)
		}
	}
	return out
}

// On every protocol, a request logs one line with its outcome and without its payload.
func TestContractAccessLog(t *testing.T) {
	const trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	for _, w := range ways() {
		t.Run(w.name, func(t *testing.T) {
			l := &logs{}
			o := newOwner(t)
			s := startServices(t, edge.Config{AccessLog: "all", Logger: l.json(slog.LevelInfo)}, o.service(t))
			o.set("p", 3)
			do := func(a ask) told {
				t.Helper()
				a.trace, a.auth, a.key = trace, "Bearer top-secret", ""
				got, err := w.ask(t.Context(), s, a)
				if err != nil {
					t.Fatal(err)
				}
				return got
			}
			good := do(ask{method: updatePlayer, update: true, player: "p"})
			bad := do(ask{method: updatePlayer, update: true, player: "p", match: `"9"`})
			testkit.Until(t, "two lines", func() bool { return len(l.lines(t)) >= 2 })
			lines := l.lines(t)
			if len(lines) != 2 {
				t.Fatalf("%d lines: %s", len(lines), l)
			}
			for i, one := range lines {
				if one.Level != "INFO" || one.MS == nil || one.Peer == "" || one.TraceID != strings.Split(trace, "-")[1] {
					t.Errorf("%+v", one)
				}
				wants := []any{codes.OK.String(), codes.FailedPrecondition.String()}
				method := updatePlayer
				if w.name == "HTTP" {
					wants, method = []any{200.0, 412.0}, http.MethodPatch
				}
				if one.Code != wants[i] || one.Method != method {
					t.Errorf("%+v", one)
				}
			}
			if lines[0].TxnID != good.txnID || lines[0].TxnID == "" || lines[0].Bytes == 0 {
				t.Errorf("%+v, transaction %s", lines[0], good.txnID)
			}
			if id := bad.info().GetMetadata()[errdetail.TxnID]; lines[1].TxnID != id || id == "" {
				t.Errorf("%+v, transaction %s", lines[1], id)
			}
			for _, secret := range []string{"top-secret", "new"} { // the request's token and the new user name
				if strings.Contains(l.String(), secret) {
					t.Errorf("%s is in the log: %s", secret, l)
				}
			}
		})
	}
}

// Sampling drops successes; failures are dropped only if the log is off.
func TestAccessLogSampling(t *testing.T) {
	for mode, want := range map[string][2]int{ // lines expected for 10 successes and 3 failures
		"off": {0, 0}, "failed": {0, 3}, "all": {10, 3}, "1/5": {2, 3}, "1/100": {1, 3}, "": {0, 0},
	} {
		t.Run(mode, func(t *testing.T) {
			l := &logs{}
			s := start(t, edge.Config{AccessLog: mode, Logger: l.json(slog.LevelInfo)}, &fake{})
			for i := range 10 {
				s.do(http.MethodGet, "/v1/players/"+strconv.Itoa(i), "")
			}
			for range 3 {
				s.do(http.MethodGet, "/v1/nothing?secret=1", "")
			}
			s.stop()
			<-s.done
			got := [2]int{}
			for _, one := range l.lines(t) {
				if one.Code == 200.0 {
					got[0]++
				} else {
					got[1]++
				}
			}
			if got != want || strings.Contains(l.String(), "secret") {
				t.Errorf("%v, want %v: %s", got, want, l)
			}
		})
	}
	for _, bad := range []string{"some", "1/0", "1/x", "2/3"} {
		if _, err := newServer(edge.Config{AccessLog: bad}); err == nil || !strings.Contains(err.Error(), "1/N") {
			t.Errorf("%s: %v", bad, err)
		}
	}
}

// By default, all requests are logged at level Debug.
func TestAccessLogDebug(t *testing.T) {
	l := &logs{}
	s := start(t, edge.Config{Logger: l.json(slog.LevelDebug)}, &fake{})
	s.do(http.MethodGet, "/v1/nothing?secret=1", "")
	testkit.Until(t, "a line", func() bool { return len(l.lines(t)) == 1 })
	if one := l.lines(t)[0]; one.Level != "DEBUG" || one.Code != 404.0 || one.Path != "/v1/nothing" {
		t.Errorf("%+v", one)
	}
}

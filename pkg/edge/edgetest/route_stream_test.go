package edgetest_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

const (
	photoBytes  = 1_500_000
	exportBytes = 50_000_000
)

// scripted is an edge whose routes perform the actions that the query parameter "do" lists.
type scripted struct {
	*edgetest.Edge
	t      *testing.T
	runner txn.Runner
	token  string
	// running counts the handlers that have not returned, and ended those that have.
	running, ended atomic.Int32
}

func startScripted(t *testing.T, cfg edge.Config) *scripted {
	t.Helper()
	s := &scripted{t: t, runner: newPlayers(t)}
	s.Edge = edgetest.Start(t, edgetest.Config{
		Runner: s.runner, RequireCredentials: true, Edge: cfg,
		Services: withRoutes(
			service.Route{Pattern: "POST /plain", EndUsers: true, Handler: s.handler},
			service.Route{Pattern: "POST /public", Public: true, Handler: s.handler},
			service.Route{Pattern: "POST /public/up", Public: true, MaxRequestBytes: 2 << 20, Handler: s.handler},
			service.Route{Pattern: "POST /up", EndUsers: true, MaxRequestBytes: 2 << 20, Handler: s.handler},
			service.Route{Pattern: "POST /both", EndUsers: true, MaxRequestBytes: 2 << 20, MaxResponseBytes: 1 << 20, Handler: s.handler},
			service.Route{Pattern: "GET /down", EndUsers: true, MaxResponseBytes: 1 << 40, Handler: s.handler}),
	})
	s.token = "Bearer " + s.Token(auth.Principal{Name: "ann"})
	return s
}

func (s *scripted) handler(runner txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.running.Add(1)
		defer s.ended.Add(1)
		defer s.running.Add(-1)
		for action := range strings.SplitSeq(r.URL.Query().Get("do"), ",") {
			var err error
			switch name, arg, _ := strings.Cut(action, ":"); name {
			case "read": // like a careless handler, it ignores errors, and so does send
				_, _ = io.Copy(io.Discard, r.Body)
			case "send":
				n, _ := strconv.ParseInt(arg, 10, 64)
				_, _ = io.CopyN(w, zeros{}, n)
			case "decode":
				err = json.NewDecoder(r.Body).Decode(new(any))
			case "length":
				w.Header().Set("Content-Length", arg)
			case "create":
				_, err = txn.Do(r.Context(), runner, rpgv1.PlayerCreate(&rpgv1.Player{Id: arg, Username: arg + "-name"}).Trusted())
			case "try": // it goes on after an error
				_, _ = txn.Do(r.Context(), runner, rpgv1.PlayerCreate(&rpgv1.Player{Id: arg, Username: arg + "-name"}).Trusted())
			case "query":
				defer txnctx.BeginQuery(r.Context())()
			case "drip":
				for err == nil {
					time.Sleep(5 * time.Millisecond)
					_, _ = io.CopyN(w, zeros{}, 1<<10)
					err = http.NewResponseController(w).Flush()
				}
			case "fail":
				err = txn.Errorf(errcode.NotFound, "on purpose")
			case "error":
				http.Error(w, "on purpose", http.StatusInternalServerError)
			case "panic":
				panic("on purpose")
			}
			if err != nil {
				edge.WriteError(w, r, err)
				return
			}
		}
	})
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// call sends a body of unknown length. It returns the status, and then the size of a success, the text of an error, or
// "broken".
func (s *scripted) call(target, body string, header ...string) string {
	s.t.Helper()
	verb, path, _ := strings.Cut(target, " ")
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*testkit.Timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, verb, s.URL()+path, io.MultiReader(strings.NewReader(body)))
	if err != nil {
		s.t.Fatal(err)
	}
	request.Header.Set("Authorization", s.token)
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.t.Fatalf("%s: %v", target, err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return fmt.Sprint(response.StatusCode, " ", string(text))
	}
	n, err := io.Copy(io.Discard, response.Body)
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return "200 broken"
	case err != nil:
		s.t.Fatalf("%s: %v", target, err)
	}
	return fmt.Sprintf("200 %d bytes", n)
}

func (s *scripted) want(target, body, want string, header ...string) {
	s.t.Helper()
	got := s.call(target, body, header...)
	if status, text, _ := strings.Cut(want, " "); !strings.HasPrefix(got, status+" ") || !strings.Contains(got, text) {
		s.t.Errorf("%s: got %s, want %s", target, got, want)
	}
}

func (s *scripted) exists(id string) bool {
	_, err := txn.Do(s.t.Context(), s.runner, rpgv1.PlayerRead(id))
	return err == nil
}

// open sends the beginning of a request, and reads nothing.
func (s *scripted) open(target, rest string) net.Conn {
	s.t.Helper()
	conn, err := new(net.Dialer).DialContext(s.t.Context(), "tcp", strings.TrimPrefix(s.URL(), "http://"))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = conn.Close() })
	if _, err := fmt.Fprintf(conn, "%s\r\nHost: localhost\r\nAuthorization: %s\r\n%s", target, s.token, rest); err != nil {
		s.t.Fatal(err)
	}
	return conn
}

func (s *scripted) awaitEnded(n int32) {
	s.t.Helper()
	testkit.Until(s.t, fmt.Sprint(n, " handlers have returned"), func() bool { return s.ended.Load() >= n })
}

func TestRouteTransfersWhatItDeclares(t *testing.T) {
	s := startScripted(t, edge.Config{})
	photo := strings.Repeat("x", photoBytes)
	s.want("POST /plain?do=read", photo[:64<<10], "200")
	s.want("POST /plain?do=read", photo[:64<<10+1], `413 "limit_bytes":"65536"`)
	s.want("POST /public?do=read", photo[:64<<10+1], "413")
	s.want("POST /public/up?do=read", photo, "200")
	s.want("POST /up?do=read,create:a", photo, "200")
	s.want("POST /up?do=fail", photo, "404 on purpose")
	s.want("POST /up?do=read,create:b", photo+photo, `413 "limit_bytes":"2097152"`)
	s.want(fmt.Sprint("GET /down?do=send:", exportBytes), "", fmt.Sprintf("200 %d bytes", exportBytes))
	s.want("POST /plain?do=create:c", "", "200") // the export has left enough of the budget
	if !s.exists("a") || s.exists("b") {
		t.Errorf("the whole photo is stored: %t; the one that is too large: %t", s.exists("a"), s.exists("b"))
	}
	if answer, _ := io.ReadAll(s.open("GET /down HTTP/1.0", "\r\n")); !strings.Contains(string(answer), "needs HTTP/1.1") {
		t.Errorf("over HTTP/1.0: %s", answer)
	}
}

func TestStreamedBytesAreCharged(t *testing.T) {
	// Half of this budget buys 1 MB, and each further megabyte takes 10 s.
	s := startScripted(t, edge.Config{
		DefaultTimeout: time.Minute, Callers: []*platformv1.CallerLimit{{Caller: new("user:*"), BudgetMs: new(int32(1))}},
	})
	conn := s.open(fmt.Sprintf("GET /down?do=send:%d HTTP/1.1", exportBytes), "\r\n")
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	if n, _ := io.Copy(io.Discard, conn); n > 3_000_000 {
		t.Errorf("the client has received %d bytes", n)
	}
}

func TestRouteWritesBetweenItsRequestAndItsResponse(t *testing.T) {
	s := startScripted(t, edge.Config{})
	large := strings.Repeat("x", 100_000)
	s.want("POST /both?do=decode,create:a,send:100000", `"`+large+`"`+"\n", "200 100000 bytes")
	s.want("POST /both?do=create:b,read", large, "500")
	s.want("POST /both?do=create:b,read", "small", "500")
	s.want("POST /both?do=decode,try:b,try:b", "{} "+large[:2000], "500") // the first try discards half of what is left
	s.want("POST /both?do=read,send:1,create:b", "", "500")
	s.want("POST /both?do=send:1,read", "small", "500")

	before := s.ended.Load()
	conn := s.open("POST /up?do=read,create:b HTTP/1.1", "Content-Length: 200000\r\n\r\n"+large)
	testkit.Until(t, "the handler runs", func() bool { return s.running.Load() > 0 })
	_ = conn.Close()
	s.awaitEnded(before + 1)
	if !s.exists("a") || s.exists("b") {
		t.Errorf("the write in order is stored: %t; one out of order: %t", s.exists("a"), s.exists("b"))
	}
}

func TestRetryIsCheckedBeforeFirstByte(t *testing.T) {
	s := startScripted(t, edge.Config{})
	body := strings.Repeat("x", 100_000)
	// The handler ignores that its retry is refused, and goes on to respond.
	const target = "POST /both?do=read,try:a,send:100000"
	s.want(target, body+"a", "200 100000 bytes", "Idempotency-Key", "k")
	s.want(target, body+"a", `400 "outcome":"kept"`, "Idempotency-Key", "k")
	s.want(target, body+"b", "400 another request", "Idempotency-Key", "k")
	// These never get to a write, and do not read their request.
	s.want("POST /both?do=send:100000", body, "400 another request", "Idempotency-Key", "k")
	s.want("POST /both?do=send:100000", body, "200 100000 bytes", "Idempotency-Key", "new")
}

func TestPartOfStreamNeverLooksComplete(t *testing.T) {
	recovering := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer func() { _ = recover() }()
			next.ServeHTTP(w, r)
		})
	}
	for _, cfg := range []edge.Config{{}, {Wrap: recovering}} {
		s := startScripted(t, cfg)
		for _, actions := range []string{"send:100000,fail", "send:100000,error", "send:100000,panic", "send:2000000",
			"length:131072,send:131072,fail"} {
			s.want("POST /both?do="+actions, "", "200 broken")
		}
		s.want("POST /both?do=send:10,fail", "", "404 on purpose")
		s.want("POST /plain?do=send:10,error", "", "500")
		s.want("POST /public?do=send:10,fail", "", "404 on purpose")
	}
}

func TestStreamEndsWithCredentials(t *testing.T) {
	s := startScripted(t, edge.Config{DefaultTimeout: time.Hour})
	s.token = "Bearer " + s.Token(auth.Principal{Name: "ann", Expires: time.Now().Add(4 * time.Second)})
	s.open("GET /down?do=send:1000000000000 HTTP/1.1", "\r\n")
	s.want("GET /down?do=drip", "", "200 broken")
	s.awaitEnded(2)
}

func TestBanEndsStream(t *testing.T) {
	var checks atomic.Int32
	s := startScripted(t, edge.Config{CheckCall: func(txn.Caller, string) error {
		if checks.Add(1) > 10 {
			return txn.Errorf(errcode.PermissionDenied, "banned")
		}
		return nil
	}})
	s.want("GET /down?do=drip", "", "200 broken")
}

func TestTransferOutlastsTimeoutOnlyWhileItProgresses(t *testing.T) {
	const timeout = 1500 * time.Millisecond
	s := startScripted(t, edge.Config{DefaultTimeout: timeout})
	s.open("GET /down?do=send:1000000000000 HTTP/1.1", "\r\n")
	s.open("POST /up?do=read HTTP/1.1", "Content-Length: 200000\r\n\r\n"+strings.Repeat("x", 100_000))
	s.want("GET /down?do=query,drip", "", "200 broken") // it progresses, but holds a connection to the database
	s.awaitEnded(3)

	conn := s.open("GET /down?do=drip HTTP/1.1", "\r\n")
	_ = conn.SetReadDeadline(time.Now().Add(2 * timeout))
	_, _ = io.Copy(io.Discard, conn)
	if s.running.Load() != 1 {
		t.Error("a steady transfer has ended")
	}
}

func TestSlowReadersHoldFewDatabaseConnections(t *testing.T) {
	s := startScripted(t, edge.Config{DefaultTimeout: time.Hour})
	const readers = dispatch.SlowHolders + 3
	for range readers {
		s.open("GET /down?do=query,send:1000000000000 HTTP/1.1", "\r\n")
	}
	s.awaitEnded(readers - dispatch.SlowHolders)
	s.want("GET /down?do=query,send:100000", "", "200 100000 bytes")
	testkit.Until(t, "only the slow holders are left", func() bool { return s.running.Load() == dispatch.SlowHolders })
}

package operations

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// withPortal starts every role and a portal.
func withPortal(w *rpgtest.Platform, t *testing.T, change func(*node.Config)) *node.Node {
	t.Helper()
	cfg := node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.AllRoles(), Portal: node.PortalConfig{HTTP: "127.0.0.1:0"},
	}
	cfg.Roles.Portal = true
	if change != nil {
		change(&cfg)
	}
	n, _ := nodetest.StartNode(t, cfg)
	return n
}

func portalClient(t *testing.T, n *node.Node) adminv1.PlatformServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.PortalGRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewPlatformServiceClient(conn)
}

// ask calls the portal's HTTP API.
func ask(t *testing.T, n *node.Node, path string, into proto.Message) {
	t.Helper()
	body := fetch(t, n, path, http.StatusOK)
	if err := protojson.Unmarshal(body, into); err != nil {
		t.Fatalf("%s: %v: %s", path, err, body)
	}
}

func fetch(t *testing.T, n *node.Node, path string, code int) []byte {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+n.PortalAddr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != code {
		t.Fatalf("%s: %s, %v: %s", path, res.Status, err, body)
	}
	return body
}

// await repeats a request until the response is as expected.
func await[M proto.Message](t *testing.T, n *node.Node, path string, into M, wanted func(M) bool) {
	t.Helper()
	testkit.Eventually(t, path, func() error {
		ask(t, n, path, into)
		if !wanted(into) {
			return fmt.Errorf("got %v", into)
		}
		return nil
	})
}

// The portal shows each step of a transaction and the location of each of its records.
func TestPortalShowsStepsAndRecords(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.Config.Routing, w.Config.Storage.TraceCalls = new("log"), new(true)
	nodetest.Publish(t, w.Kafka, w.Config)
	n := withPortal(w, t, nil)
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), rpgtest.NewPlayer("p", "anna")); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"c1", "c2"} {
		r := rpgtest.NewCharacter(id, "p")
		r.Character.Currency = &rpgv1.Currency{Gold: 100}
		if _, err := c.CreateCharacter(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	trade := func(gold int64) error {
		_, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: gold}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		})
		return err
	}
	if err := trade(30); err != nil {
		t.Fatal(err)
	}
	if err := trade(1000); status.Code(err) != codes.FailedPrecondition {
		t.Fatalf("unaffordable trade: %v", err)
	}

	about := &adminv1.Portal{}
	ask(t, n, "/v1/portal", about)
	if about.GetApplication() != rpgtest.Application().Name || about.GetPlatform() != w.Config.GetName() ||
		!slices.Contains(about.GetConcerns(), "character") || about.GetNowMs() == 0 {
		t.Errorf("about: %v", about)
	}

	all := &adminv1.SearchTransactionsResponse{}
	await(t, n, "/v1/platform/transactions:search", all, func(l *adminv1.SearchTransactionsResponse) bool {
		return len(l.GetTransactions()) == 5
	})
	if got := all.GetTransactions()[0]; got.GetState() != "aborted" {
		t.Errorf("the newest is %v", got)
	}
	traded := &adminv1.SearchTransactionsResponse{}
	ask(t, n, "/v1/platform/transactions:search?states=committed&concern=character&key=c2&page_size=1", traded)
	if traded.GetNextPageToken() == "" || len(traded.GetTransactions()) != 1 {
		t.Fatalf("c2 has %v", traded)
	}
	// A stream starts in the past, oldest first, and continues with new transactions.
	stream, err := portalClient(t, n).FollowTransactions(t.Context(),
		&adminv1.FollowTransactionsRequest{States: []string{"aborted"}, SinceMs: 1, Count: 2})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := stream.Recv(); err != nil || got.GetTxnId() != all.GetTransactions()[0].GetTxnId() {
		t.Errorf("the stream starts with %v, %v", got, err)
	}
	_ = trade(2000)
	if got, err := stream.Recv(); err != nil || !strings.Contains(got.GetError().GetMessage(), "2000") {
		t.Errorf("the stream continues with %v, %v", got, err)
	}
	if got, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("after its count, the stream has %v, %v", got, err)
	}

	trace := &adminv1.TransactionTrace{}
	await(t, n, "/v1/platform/transactions/"+traded.GetTransactions()[0].GetTxnId(), trace, func(x *adminv1.TransactionTrace) bool {
		return len(x.GetSteps()) == 4 && x.GetSteps()[2].GetChanged() && x.GetSteps()[3].GetChanged()
	})
	if trace.GetState() != "committed" || trace.GetAttempts() != 1 || trace.GetEndedMs() < trace.GetSubmittedMs() {
		t.Errorf("trace: %v", trace)
	}
	gold := func(v interface{ AsInterface() any }) any {
		m, _ := v.AsInterface().(map[string]any)
		inner, _ := m["value"].(map[string]any)
		currency, _ := inner["currency"].(map[string]any)
		return currency["gold"]
	}
	// The last step on each instance shows the instance's new value.
	for _, s := range trace.GetSteps()[2:] {
		want := map[string][2]string{"c1": {"100", "70"}, "c2": {"100", "130"}}[s.GetKey()]
		if !s.GetChanged() || fmt.Sprint(gold(s.GetBefore())) != want[0] || fmt.Sprint(gold(s.GetAfter())) != want[1] ||
			s.GetAfterVersion() != s.GetBeforeVersion()+1 || len(s.GetChanges()) == 0 || s.GetPayload() == nil {
			t.Errorf("step %v, want gold %v", s, want)
		}
	}
	kinds := map[string]int{}
	places := map[string]bool{}
	for _, r := range trace.GetRecords() {
		kinds[r.GetKind()+" "+r.GetWhat()]++
		places[fmt.Sprint(r.GetTopic(), r.GetPartition(), "@", r.GetOffset(), r.GetKey())] = true
	}
	if kinds["process visit"] < 1 || kinds["storage change"] != 2 || kinds["response response"] != 1 ||
		len(places) != len(trace.GetRecords()) {
		t.Errorf("records: %v", kinds)
	}

	// Errors keep their codes over both HTTP and gRPC.
	var failed struct {
		Code    codes.Code
		Message string
	}
	if err := json.Unmarshal(fetch(t, n, "/v1/platform/transactions:search?states=gone", http.StatusBadRequest),
		&failed); err != nil || !strings.Contains(failed.Message, "committed") {
		t.Errorf("%v, %v", failed, err)
	}
	const emptyKey = "/v1/platform/instances/character//history"
	if err := json.Unmarshal(fetch(t, n, emptyKey, http.StatusNotFound), &failed); err != nil || failed.Code != codes.NotFound {
		t.Errorf("%s: %v, %v", emptyKey, failed, err)
	}
	_, err = portalClient(t, n).TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: "what"})
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("a bad id: %v", err)
	}
	var gone txn.ID
	gone[0], gone[6], gone[8] = 1, 0x70, 0x80
	unknown, err := portalClient(t, n).TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: gone.String()})
	if err != nil || unknown.GetState() != "unknown" {
		t.Errorf("unknown transaction: %v, %v", unknown, err)
	}
	if document := fetch(t, n, "/openapi.json", http.StatusOK); !strings.Contains(string(document), "/v1/portal") ||
		!strings.Contains(string(document), "/v1/platform/status") {
		t.Error("the API is not described")
	}
}

// A portal can run without other roles.
func TestPortalRunsWithoutOtherRoles(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.AllRoles())
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), rpgtest.NewPlayer("p0", "name0")); err != nil {
		t.Fatal(err)
	}
	p := withPortal(w, t, func(c *node.Config) {
		c.Roles = node.Roles{Portal: true}
		c.Portal.TraceURL = "https://traces.example/{trace_id}"
	})
	if p.HTTPAddr() != "" || p.PortalAddr() == "" {
		t.Error("it serves an edge")
	}
	history := &adminv1.InstanceHistoryResponse{}
	await(t, p, "/v1/platform/instances/player/p0/history", history,
		func(h *adminv1.InstanceHistoryResponse) bool { return len(h.GetChanges()) > 0 })
	trace := &adminv1.TransactionTrace{}
	ask(t, p, "/v1/platform/transactions/"+history.GetChanges()[0].GetTxnId(), trace)
	if trace.GetState() != "committed" || trace.GetSteps()[0].GetKey() != "p0" || trace.GetSteps()[0].GetAfterVersion() != 1 {
		t.Errorf("the first transaction: %v", trace)
	}
	// The portal also shows the instance's row in each database.
	view := &adminv1.InstanceView{}
	await(t, p, "/v1/platform/instances/player/p0", view, func(v *adminv1.InstanceView) bool {
		return v.GetDatabases()[0].GetVersion() == 1
	})
	state := &adminv1.PlatformStatus{}
	await(t, p, "/v1/platform/status", state, func(s *adminv1.PlatformStatus) bool {
		return slices.ContainsFunc(s.GetMembers(), func(m *adminv1.Member) bool {
			return slices.Equal(m.GetRoles(), []string{"portal"}) && m.GetAlive()
		})
	})
}

// If the default address is in use, the portal picks a free port. If an explicitly configured
// address is in use, it fails instead.
func TestPortalFallsBackOnlyFromDefaultAddress(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	var l net.ListenConfig
	usual := func(c *node.Config) { c.Roles, c.Portal.HTTP = node.Roles{Portal: true}, "" }
	taken, err := l.Listen(t.Context(), "tcp", node.DefaultPortalAddr)
	if err == nil { // if Listen fails, another process holds the port, which suits the test too
		defer func() { _ = taken.Close() }()
	}
	n := withPortal(w, t, usual)
	if err != nil && n.PortalAddr() == node.DefaultPortalAddr { // the other process released the port, and this node took it
		n = withPortal(w, t, usual)
	}
	if n.PortalAddr() == "" || n.PortalAddr() == node.DefaultPortalAddr {
		t.Errorf("it serves at %q", n.PortalAddr())
	}
	busy, err := node.New(node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Portal: true},
		Portal: node.PortalConfig{HTTP: n.PortalAddr()},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := busy.Run(t.Context()); txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), n.PortalAddr()) {
		t.Errorf("a port in use: %v", err)
	}
	for _, bad := range []node.PortalConfig{
		{HTTP: "nowhere"}, {GRPC: "nowhere"}, {TraceURL: "https://traces.example/"}, {TraceURL: "javascript:{trace_id}"},
	} {
		_, err := node.New(node.Config{
			Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Portal: true}, Portal: bad,
		})
		if txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%+v: %v", bad, err)
		}
	}
}

// The portal rejects pages of other sites, both cross-origin and through DNS rebinding.
func TestPortalRejectsOtherSites(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n := withPortal(w, t, func(c *node.Config) { c.Roles = node.Roles{Portal: true}; c.Portal.Hosts = []string{"portal.example"} })
	do := func(method, path, host, origin string) (code int, header http.Header) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.PortalAddr()+path, strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		if host != "" {
			r.Host = host
		}
		if origin != "" {
			r.Header.Set("Origin", origin)
		}
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
		return res.StatusCode, res.Header
	}
	for _, c := range []struct {
		method, path, host, origin string
		code                       int
	}{
		{http.MethodGet, "/", "", "", 200},
		{http.MethodGet, "/", "evil.example", "", 421},
		{http.MethodGet, "/v1/portal", "evil.example:80", "", 421},
		{http.MethodPost, "/v1/platform:pause", "evil.example", "http://evil.example", 421},
		{http.MethodPost, "/v1/platform:pause", "", "http://evil.example", 403},
		{http.MethodGet, "/v1/portal", "portal.example", "", 200},
		{http.MethodGet, "/v1/portal", "localhost:1234", "", 200},
		{http.MethodGet, "/v1/portal", "[::1]:1234", "", 200},
	} {
		if code, _ := do(c.method, c.path, c.host, c.origin); code != c.code {
			t.Errorf("%+v: %d", c, code)
		}
	}
	_, page := do(http.MethodGet, "/", "", "")
	policy := page.Get("Content-Security-Policy")
	for _, want := range []string{"default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"} {
		if !strings.Contains(policy, want) {
			t.Errorf("the policy lacks %q: %s", want, policy)
		}
	}
	if strings.Contains(policy, "unsafe") || page.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("headers %v", page)
	}
}

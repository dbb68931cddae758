package rpgtest

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Node is a running node and its clients.
type Node struct {
	rpgv1.RpgServiceClient
	Txns   adminv1.TransactionServiceClient
	Runner txn.Runner
	HTTP   string
	GRPC   string
	Stop   func()
	Node   *node.Node
}

// Request sends an HTTP request, and returns the status code and the decoded body.
func (p *Node) Request(t *testing.T, method, path string) (int, map[string]any) {
	t.Helper()
	var body io.Reader
	if method == http.MethodPost {
		body = strings.NewReader("{}")
	}
	r, err := http.NewRequestWithContext(t.Context(), method, p.HTTP+path, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	out := map[string]any{}
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return resp.StatusCode, out
}

// Operator returns a client of the node's admin API.
func (p *Node) Operator(t *testing.T) adminv1.PlatformServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(p.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewPlatformServiceClient(conn)
}

// State returns the state of a transaction.
func State(t *testing.T, p *Node, id string) adminv1.TransactionStatus_State {
	t.Helper()
	s, err := p.Txns.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: id})
	if err != nil {
		t.Fatal(err)
	}
	return s.GetState()
}

// AwaitState polls until a transaction is in the wanted state.
func AwaitState(t *testing.T, p *Node, id string, want adminv1.TransactionStatus_State) {
	t.Helper()
	testkit.Until(t, id+" is "+want.String(), func() bool { return State(t, p, id) == want })
}

package transactions

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A delayed transaction is visible through every edge, survives a takeover, and can be cancelled or
// awaited.
func TestDelayedStart(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t, nodetest.AllActive)
	one := w.Start(node.AllRoles())
	w.CreateCharacters(one)
	two := w.Start(node.Roles{Edge: true})
	soon := rpgtest.SubmitDelayed(t, w, time.Now().Add(4*time.Minute)).String()
	never := rpgtest.SubmitDelayed(t, w, time.Now().Add(5*time.Minute)).String()
	rpgtest.AwaitState(t, two, soon, adminv1.TransactionStatus_STATE_DELAYED)
	rpgtest.AwaitState(t, two, never, adminv1.TransactionStatus_STATE_DELAYED)
	w.WantGold(two, 100, 100)
	code, answer := two.Request(t, "POST", "/v1/transactions/"+never+":cancel")
	if failure, _ := answer["error"].(map[string]any); code != 200 || answer["state"] != "STATE_ABORTED" ||
		failure["code"] != "CODE_CANCELLED" {
		t.Errorf("cancel: %d %v", code, answer)
	}
	one.Stop()
	w.Start(node.Roles{Processor: true, Storage: true})
	w.Ahead.Store(int64(4 * time.Minute))
	code, answer = two.Request(t, "GET", "/v1/transactions/"+soon+":wait")
	if response, _ := answer["response"].(map[string]any); code != 200 || answer["state"] != "STATE_COMMITTED" ||
		answer["function"] != txnfunc.ListName || response["results"] == nil {
		t.Errorf("wait: %d %v", code, answer)
	}
	w.WantGold(two, 98, 102)
	// After the commit, a cancel has no effect and a retry is rejected.
	s, err := two.Txns.CancelTransaction(t.Context(), &adminv1.CancelTransactionRequest{Id: soon})
	if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
		t.Errorf("%v, %v", s, err)
	}
	_, err = two.Txns.RetryTransaction(t.Context(), &adminv1.RetryTransactionRequest{Id: soon})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)
	w.WantGold(two, 98, 102)
}

// A client that stopped waiting can fetch the outcome later, through another edge.
func TestOutcomeIsAvailableAfterCallerGivesUp(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	one, two := w.Start(node.Roles{Edge: true, Storage: true}), w.Start(node.Roles{Edge: true})
	// No processor is running yet. The caller gives up, but a processor starts before the
	// transaction's deadline.
	b := rpgv1.PlayerCreate(&rpgv1.Player{Id: "p", Username: "anna"}).Step
	waiting, stop := context.WithTimeout(t.Context(), time.Minute)
	done := make(chan error, 1)
	go func() { _, err := one.Runner.Run(waiting, b); done <- err }()
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := w.Config.Names().ProcessTopic("player")
	testkit.Until(t, "it is submitted", func() bool {
		ends, err := admin.EndOffsets(t.Context(), []logrecord.TopicPartition{{Topic: topic}, {Topic: topic, Partition: 1}})
		return err == nil && ends[logrecord.TopicPartition{Topic: topic}]+ends[logrecord.TopicPartition{Topic: topic, Partition: 1}] > 0
	})
	stop()
	e := txn.AsError(<-done)
	id := e.Details[errdetail.TxnID]
	if e.Details[errdetail.Outcome] != errdetail.OutcomeUnknown || id == "" {
		t.Fatalf("%v", e)
	}
	if got := rpgtest.State(t, two, id); got != adminv1.TransactionStatus_STATE_UNKNOWN {
		t.Errorf("state without a processor is %v, want unknown", got)
	}
	w.Start(node.Roles{Processor: true})
	s, err := two.Txns.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
	if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
		t.Errorf("%v, %v", s, err)
	}
}

// Malformed ids are rejected, and unknown ones are reported as unknown.
func testIDs(t *testing.T, _ *rpgtest.SagaPlatform, p *rpgtest.Node) {
	for _, id := range []string{"x", "0192a1b2", "0192a1b2-c3d4-7e5f-8a6b-7c8d9e0f1a2b3"} {
		for _, what := range []string{"", ":wait", ":cancel", ":retry"} {
			method := "GET"
			if what == ":cancel" || what == ":retry" {
				method = "POST"
			}
			if code, answer := p.Request(t, method, "/v1/transactions/"+id+what); code != 400 {
				t.Errorf("%s%s: %d %v", id, what, code, answer)
			}
		}
	}
	_, err := p.Txns.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	unknown := txn.NewID().String()
	if got := rpgtest.State(t, p, unknown); got != adminv1.TransactionStatus_STATE_UNKNOWN {
		t.Errorf("%v", got)
	}
	_, err = p.Txns.RetryTransaction(t.Context(), &adminv1.RetryTransactionRequest{Id: unknown})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)
	// A cancel waits for most of its timeout, and then reads the log. On a busy machine that needs a longer timeout.
	var s *adminv1.TransactionStatus
	for _, timeout := range []time.Duration{4 * time.Second, 20 * time.Second, 30 * time.Second, 30 * time.Second} {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		s, err = p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: unknown})
		cancel()
		// The server reports its timeout as Unavailable.
		if code := status.Code(err); code != codes.DeadlineExceeded && code != codes.Unavailable {
			break
		}
		t.Logf("with a timeout of %v: %v", timeout, err)
	}
	if err != nil || s.GetState() != adminv1.TransactionStatus_STATE_UNKNOWN {
		t.Errorf("%v, %v", s, err)
	}
}

// When a cancel request races with the commit, its response and later queries report the same
// outcome, and the balances agree with that outcome.
func testCancelRacesCommit(t *testing.T, w *rpgtest.SagaPlatform, p *rpgtest.Node) {
	var mu sync.Mutex
	committed, cancelled := int64(0), 0
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 4 {
				id := rpgtest.SubmitDelayed(t, w, time.Now().Add(30*time.Millisecond)).String()
				s, err := p.Txns.CancelTransaction(t.Context(), &adminv1.CancelTransactionRequest{Id: id})
				if err != nil {
					t.Error(err)
					return
				}
				again, err := p.Txns.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
				if err != nil || again.GetState() != s.GetState() {
					t.Errorf("first %v, then %v, %v", s, again, err)
				}
				mu.Lock()
				switch {
				case s.GetState() == adminv1.TransactionStatus_STATE_COMMITTED:
					committed++
				case s.GetError().GetCode() == errcode.Cancelled:
					cancelled++
				default:
					t.Errorf("it ended as %v", s)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	t.Logf("%d committed, %d cancelled", committed, cancelled)
	w.WantGold(p, 100-2*committed, 100+2*committed)
}

// commandLine returns a function that runs a command against the edge of p, and returns its output.
func commandLine(t *testing.T, w *rpgtest.SagaPlatform, p *rpgtest.Node) func(args ...string) (string, error) {
	return func(args ...string) (string, error) {
		root := cli.New(w.Application(nil))
		var out bytes.Buffer
		root.SetOut(&out)
		root.SetErr(&out)
		root.SetArgs(append(args, "--edge", p.GRPC))
		err := root.ExecuteContext(t.Context())
		return out.String(), err
	}
}

// A cancel command that no processor has answered must fail, because the transaction may still commit.
func TestUnansweredCancelFails(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	edge := w.Start(node.Roles{Edge: true})
	id := rpgtest.SubmitDelayed(t, w, time.Now().Add(4*time.Minute)).String()
	rpgtest.AwaitState(t, edge, id, adminv1.TransactionStatus_STATE_DELAYED)
	p.Stop()
	run := commandLine(t, w, edge)
	if out, err := run("txn", "cancel", id, "--timeout", "4s"); program.ExitCode(err) != edgecmd.ExitUnavailable {
		t.Errorf("cancel without a processor: got %v, want a timeout\n%s", err, out)
	}
}

// The command line supports the same transaction operations as the API.
func testCommandLine(t *testing.T, w *rpgtest.SagaPlatform, p *rpgtest.Node) {
	run := commandLine(t, w, p)
	id := rpgtest.SubmitDelayed(t, w, time.Now().Add(4*time.Minute)).String()
	rpgtest.AwaitState(t, p, id, adminv1.TransactionStatus_STATE_DELAYED)
	for _, c := range []struct{ command, want string }{
		{"show --status", "DELAYED"}, {"cancel", "CANCELLED"}, {"show --wait", "CANCELLED"}, {"show --status", "STATE_ABORTED"},
	} {
		if out, err := run(strings.Fields("txn " + c.command + " " + id + " --timeout 2m")...); err != nil ||
			!strings.Contains(out, c.want) {
			t.Errorf("%s: %v\n%s", c.command, err, out)
		}
	}
	for _, args := range [][]string{{"txn", "retry", id}, {"txn", "show", "--status", "x"}} {
		if out, err := run(args...); err == nil {
			t.Errorf("%v: no error\n%s", args, out)
		}
	}
	for range 2 {
		if out, err := run("edge", "fund", "character", "id=c1", "gold=5", "--idempotency-key", "k"); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
	w.WantGold(p, 105, 100)
	if out, err := run("edge", "fund", "character", "id=c1", "gold=6", "--idempotency-key", "k"); err == nil {
		t.Errorf("no error\n%s", out)
	}
}

// Operators can list instances with a filter, page by page.
func testListInstances(t *testing.T, _ *rpgtest.SagaPlatform, p *rpgtest.Node) {
	o, ctx := p.Operator(t), t.Context()
	if _, err := p.FundCharacter(ctx, rpgtest.Fund(7)); err != nil { // c1 has 107 gold
		t.Fatal(err)
	}
	first := &adminv1.ListInstancesRequest{Concern: "character", Filter: `player_id = "p"`, OrderBy: "currency.gold desc", PageSize: 1}
	var page *adminv1.ListInstancesResponse
	testkit.Until(t, "the database has it", func() bool {
		var err error
		if page, err = o.ListInstances(ctx, first); err != nil {
			t.Fatal(err)
		}
		return len(page.GetInstances()) == 1 && page.GetInstances()[0].GetVersion() == 2 && page.GetNextPageToken() != ""
	})
	if i := page.GetInstances()[0]; i.GetKey() != "c1" ||
		i.GetInstance().GetStructValue().GetFields()["fullname"].GetStringValue() != "c1" {
		t.Errorf("%v", i)
	}
	if page.GetInstances()[0].GetInstance().GetStructValue().GetFields()["active"] == nil {
		t.Errorf("the list omits a field that is false: %v", page)
	}
	first.PageToken = page.GetNextPageToken()
	if page, err := o.ListInstances(ctx, first); err != nil || len(page.GetInstances()) != 1 || page.GetInstances()[0].GetKey() != "c2" {
		t.Errorf("%v, %v", page, err)
	}
	for text, in := range map[string]*adminv1.ListInstancesRequest{
		`did you mean "gold"`:      {Concern: "character", Filter: "currency.golt > 1"},
		`did you mean "character"`: {Concern: "charakter"},
	} {
		_, err := o.ListInstances(ctx, in)
		rpgtest.WantCode(t, err, codes.InvalidArgument)
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%v: %v", in, err)
		}
	}
}

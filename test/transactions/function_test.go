package transactions

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// subscribe starts the subscription saga, with an ID and a submit time from three months ago.
func subscribe(w *rpgtest.SagaPlatform) string {
	w.T.Helper()
	id, then := txn.NewID(), time.Now().Add(-rpgtest.Year/4)
	for i := range 6 {
		id[5-i] = byte(then.UnixMilli() >> (8 * i))
	}
	t, err := txnstate.NewTransaction(id, txn.Invoke[*rpgv1.Funds](w.Subscription(),
		&rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 5}}).Step, then, then.Add(time.Hour))
	if err != nil {
		w.T.Fatal(err)
	}
	router := topology.NewRouter(w.Published)
	t.Accepted, t.ReplyTo = true, &rkcyv1.ReplyTo{}
	v := txnstate.FirstVisit(t, "", router)
	topic, partition, _ := router.Route(txnstate.Instance(v))
	value, _ := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		w.T.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(w.T.Context(), topic, partition, id[:], value); err != nil {
		w.T.Fatal(err)
	}
	return id.String()
}

// poll calls done until it returns true, and returns the value that came with it.
func poll[T any](t *testing.T, done func() (T, bool)) (last T) {
	t.Helper()
	testkit.Eventually(t, "the expected value", func() error {
		var ok bool
		if last, ok = done(); !ok {
			return fmt.Errorf("got %v", last)
		}
		return nil
	})
	return last
}

// An old saga awaits an instance, gets stuck in a replay, continues, sleeps, and is cancelled.
func TestToolsFollowLongSaga(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	roles := node.AllRoles()
	roles.Portal = true
	p := w.StartConfig(node.Config{Roles: roles, Portal: node.PortalConfig{HTTP: "127.0.0.1:0"}})
	w.CreateCharacters(p)
	conn, err := grpc.NewClient(p.Node.PortalGRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, o, id := t.Context(), p.Operator(t), subscribe(w)
	in := func(state string) (*adminv1.WaitingTransaction, *adminv1.TransactionTrace) {
		t.Helper()
		list := poll(t, func() (*adminv1.ListTransactionsResponse, bool) {
			list, _ := o.ListTransactions(ctx, &adminv1.ListTransactionsRequest{Function: "subscribe"})
			return list, len(list.GetTransactions()) == 1 && list.GetTransactions()[0].GetState() == state
		})
		return list.GetTransactions()[0], poll(t, func() (*adminv1.TransactionTrace, bool) {
			trace, _ := adminv1.NewPlatformServiceClient(conn).TraceTransaction(ctx, &adminv1.TraceTransactionRequest{Id: id})
			return trace, trace.GetState() == state
		})
	}
	inAYear := func(ms int64) bool { return (time.Until(time.UnixMilli(ms)) - rpgtest.Year).Abs() < time.Hour }

	at, trace := in("awaiting")
	if at.GetConcern() != "character" || at.GetKey() != "late" || !inAYear(at.GetDueMs()) ||
		!strings.Contains(trace.GetSummary(), `awaiting a change of character "late" until`) {
		t.Errorf("%v; %s", at, trace.GetSummary())
	}
	if s := trace.GetSteps(); trace.GetFunction() != "test.Subscribe" ||
		!strings.Contains(trace.GetPayload().String(), "gold") || len(s) != 3 ||
		s[0].GetFunction() != "test.Charge" || s[0].GetOutcome() != "done" || len(s[0].GetCalls()) != 1 ||
		s[0].GetCalls()[0].GetKey() != "c2" {
		t.Errorf("%v", s)
	}
	status, err := p.Txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: id})
	if err != nil || status.GetState() != adminv1.TransactionStatus_STATE_AWAITING || status.GetAttempts() != 1 ||
		at.GetAttempt() != 1 || trace.GetAttempts() != 1 {
		t.Errorf("status %v (%v), list %v, trace with %d attempts; want an awaiting saga in attempt 1",
			status, err, at, trace.GetAttempts())
	}
	if s := trace.GetSteps()[2]; s.GetError() != nil || s.GetOutcome() != "awaiting" || trace.GetNotBeforeMs() != 0 {
		t.Errorf("the wait is %v, and the saga starts at %d; want no error and no start time", s, trace.GetNotBeforeMs())
	}

	w.Changed.Store(true)
	if _, err := p.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{
		Character: &rpgv1.Character{Id: "late", PlayerId: "p", Fullname: "late"},
	}); err != nil {
		t.Fatal(err)
	}
	at, trace = in("stuck")
	if !strings.Contains(at.GetCause(), `"another"`) || !strings.Contains(at.GetCause(), `"c1"`) ||
		!strings.Contains(trace.GetSummary(), at.GetCause()) {
		t.Errorf("the differing call is not named in %v or in %q", at, trace.GetSummary())
	}

	w.Changed.Store(false)
	brief, cancel := context.WithTimeout(ctx, 10*time.Second) // no response follows, because the saga sleeps
	defer cancel()
	_, _ = p.Txns.RetryTransaction(brief, &adminv1.RetryTransactionRequest{Id: id})
	if at, trace = in("sleeping"); at.GetKey() != "" || at.GetCause() != "" || !inAYear(at.GetDueMs()) ||
		trace.GetError() != nil || len(trace.GetSteps()) != 4 {
		t.Errorf("%v; %v", at, trace.GetSteps())
	}

	if s, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id}); err != nil ||
		s.GetState() != adminv1.TransactionStatus_STATE_STUCK {
		t.Fatalf("%v, %v; want a stuck saga, because its first step cannot be undone", s, err)
	}
	if s, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id, Force: true}); err != nil ||
		s.GetError().GetCode() != errcode.Cancelled || s.GetFunction() != "test.Subscribe" {
		t.Fatalf("%v, %v", s, err)
	}
	w.WantGold(p, 100, 95)
	trace = poll(t, func() (*adminv1.TransactionTrace, bool) {
		trace, _ := adminv1.NewPlatformServiceClient(conn).TraceTransaction(ctx, &adminv1.TraceTransactionRequest{Id: id})
		changes := 0
		for _, r := range trace.GetRecords() {
			if r.GetKind() == "storage" && r.GetKey() == "c1" {
				changes++
			}
		}
		return trace, trace.GetState() == "aborted" && changes >= 2 && trace.GetSteps()[0].GetCalls()[0].GetChanged()
	})
	if s := trace.GetSteps()[1]; s.GetOutcome() != "undone" || s.GetCompensation() != "CreditFunds" ||
		s.GetAfterVersion() != s.GetBeforeVersion()+1 ||
		!strings.Contains(s.GetAfter().String(), `"95"`) || trace.GetNotBeforeMs() != 0 {
		t.Errorf("the undone step is %v, and the saga starts at %d; want only the debit, and no start time", s, trace.GetNotBeforeMs())
	}
	poll(t, func() (any, bool) {
		found, err := o.SearchTransactions(ctx, &adminv1.SearchTransactionsRequest{
			Key: "c2", Function: "Charge", States: []string{"aborted"},
		})
		return err, len(found.GetTransactions()) == 1 && found.GetTransactions()[0].GetTxnId() == id
	})
}

func testExplainShowsValuesAndChangesNothing(t *testing.T, w *rpgtest.SagaPlatform, p *rpgtest.Node) {
	ctx, in := metadata.AppendToOutgoingContext(t.Context(), dispatch.ExplainKey, "true"), rpgtest.Trade(30, 10)
	_, err := p.Trade(ctx, in)
	for _, want := range []string{
		"transaction rpg.v1.RpgService.Trade", "\nrequest: {", "\nresponse: {", `payload: {"currency":{"gold":"30"`,
		`"gold":"120"`, "would commit",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in %v", want, err)
		}
	}
	w.WantGold(p, 100, 100)
}

package operations

import (
	"net/http"
	"net/url"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Searching by a player's name finds the transactions of that player's characters, such as the
// trade of a sword.
func TestHistorySearchFollowsUniqueNames(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.Config.Storage.TraceCalls = new(true) // only the result of a call describes the sword
	n := withPortal(w, t, nil)
	c := rpgtest.Client(t, n)
	sword := []*rpgv1.Item{{Id: "s1", Description: "a rusty sword"}}
	for name, player := range map[string]string{"anna": "p1", "bert": "p2"} {
		if _, err := c.CreatePlayer(t.Context(), rpgtest.NewPlayer(player, name)); err != nil {
			t.Fatal(err)
		}
		r := rpgtest.NewCharacter("c"+player, player)
		if player == "p1" {
			r.Character.Items = sword
		}
		if _, err := c.CreateCharacter(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	trade := func(gold int64, items []*rpgv1.Item) error {
		_, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "cp1", Currency: &rpgv1.Currency{Gold: gold}, Items: items},
			Rhs: &rpgv1.TradeSide{CharacterId: "cp2"},
		})
		return err
	}
	if err := trade(0, []*rpgv1.Item{{Id: "s1"}}); err != nil {
		t.Fatal(err)
	}
	if err := trade(1000, nil); status.Code(err) != codes.FailedPrecondition {
		t.Fatalf("unaffordable trade: %v", err)
	}
	search := func(query url.Values, want ...string) *adminv1.SearchTransactionsResponse {
		t.Helper()
		out := &adminv1.SearchTransactionsResponse{}
		await(t, n, "/v1/platform/transactions:search?"+query.Encode(), out, func(r *adminv1.SearchTransactionsResponse) bool {
			var got []string
			for _, a := range r.GetTransactions() {
				got = append(got, a.GetRequest()+" "+a.GetState())
			}
			return slices.Equal(got, want)
		})
		return out
	}
	search(url.Values{"key": {"Anna "}}, "Trade aborted", "Trade committed", "CreateCharacter committed", "CreatePlayer committed")
	search(url.Values{"key": {"bert"}, "concern": {"character"}, "error": {"gold"}}, "Trade aborted")
	search(url.Values{"command": {"debitfunds"}, "states": {"committed"}, "caller": {"127.0.0.1"}}, "Trade committed")
	found := search(url.Values{"key": {"anna"}, "text": {"rusty SWORD"}, "request": {"trade"}}, "Trade committed").GetTransactions()[0]
	search(url.Values{"key": {found.GetTxnId()}}, "Trade committed")
	first := search(url.Values{"key": {"anna"}, "page_size": {"3"}}, "Trade aborted", "Trade committed", "CreateCharacter committed")
	search(url.Values{"key": {"anna"}, "page_size": {"3"}, "page_token": {first.GetNextPageToken()}}, "CreatePlayer committed")
	trace := &adminv1.TransactionTrace{}
	ask(t, n, "/v1/platform/transactions/"+found.GetTxnId(), trace)
	if trace.GetSummary() != "Trade, requested by 127.0.0.1, took effect on 2 instances." ||
		trace.GetSteps()[0].GetOutcome() != "done" || !trace.GetSteps()[2].GetChanged() || len(trace.GetRecords()) < 2 {
		t.Errorf("%q, %v", trace.GetSummary(), trace.GetSteps())
	}
	for _, query := range []string{
		"command=nosuch", "text=x", "page_token=x", "states=running", "since_ms=2&until_ms=1", "longer_than_ms=-1",
	} {
		fetch(t, n, "/v1/platform/transactions:search?"+query, http.StatusBadRequest)
	}
}

// A retry has the outcome and the steps of the original, so without a mark it would look like a
// second payment.
func TestListsMarkIdempotentRetries(t *testing.T) {
	t.Parallel()
	n := withPortal(rpgtest.NewPlatform(t), t, func(*node.Config) {})
	c := rpgtest.Client(t, n)
	rpgtest.CreateCharacters(t, c, 100, "a", "b")
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "rent-may")
	for range 2 {
		if _, err := rpgtest.Give(ctx, c, "a", "b"); err != nil {
			t.Fatal(err)
		}
	}
	// trades returns the committed trades, newest first.
	trades := func(list []*adminv1.Activity) []*adminv1.Activity {
		return slices.DeleteFunc(slices.Clone(list), func(a *adminv1.Activity) bool {
			return a.GetRequest() != "Trade" || a.GetState() != "committed"
		})
	}
	history := &adminv1.SearchTransactionsResponse{}
	await(t, n, "/v1/platform/transactions:search", history, func(r *adminv1.SearchTransactionsResponse) bool {
		return len(trades(r.GetTransactions())) == 2
	})
	list := trades(history.GetTransactions())
	retry, original := list[0], list[1]
	if retry.GetOriginalTxnId() != original.GetTxnId() || original.GetOriginalTxnId() != "" {
		t.Errorf("got %v, want the first marked as a retry of the second", list)
	}
	trace := &adminv1.TransactionTrace{}
	ask(t, n, "/v1/platform/transactions/"+retry.GetTxnId(), trace)
	if want := "Trade, requested by 127.0.0.1, repeated the idempotency key of transaction " + original.GetTxnId() +
		" and had no effect of its own."; trace.GetSummary() != want {
		t.Errorf("summary %q, want %q", trace.GetSummary(), want)
	}
}

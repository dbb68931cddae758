package openapiclient

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	pb "github.com/rocketcycle/rocketcycle/test/internal/apps/wallet/proto/wallet/v1"
)

// wallets implements the commands and the service of wallet.proto.
type wallets struct{}

func (wallets) Add(_ concern.Context, w *pb.Wallet, in *pb.Amount) (*pb.Wallet, error) {
	w.BalanceCents += in.GetCents()
	if w.GetBalanceCents() < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the balance is too low")
	}
	return w, nil
}

func (wallets) Post(tx txn.Tx, in *pb.PostRequest) (*pb.Receipt, error) {
	w, err := pb.Wallets(tx).Add(in.GetWalletId(), &pb.Amount{Cents: in.GetAmountCents()}).Get()
	return &pb.Receipt{NewBalance: w.GetBalanceCents(), BonusPoints: 2 * in.GetAmountCents()}, err
}

func (wallets) Ensure(ctx context.Context, runner txn.Runner, in *pb.EnsureRequest) (*pb.Wallet, error) {
	set := func(pairs ...string) { _ = grpc.SetHeader(ctx, metadata.Pairs(pairs...)) }
	set("content-language", "pt", "x-undeclared", "1")
	if chosen, ok := strings.CutPrefix(in.GetId(), "refused-"); ok {
		set(edge.HTTPCodeKey, chosen)
		return nil, txn.Errorf(errcode.PermissionDenied, "this name is not allowed")
	}
	if in.GetId() == "outage" {
		set(edge.HTTPCodeKey, "451")
		return nil, txn.Errorf(errcode.Unavailable, "try again")
	}
	set(edge.LocationKey, "/wallets/"+in.GetId())
	w, err := txn.Do(ctx, runner, pb.WalletCreate(&pb.Wallet{Id: in.GetId(), BalanceCents: in.GetOpeningCents()}).Final())
	if txn.CodeOf(err) == errcode.AlreadyExists {
		return txn.Do(ctx, runner, pb.WalletRead(in.GetId()))
	}
	set(edge.HTTPCodeKey, "201")
	return w, err
}

// startWallets returns a platform that requires credentials, and a token for its staff.
func startWallets(t *testing.T) (*platformtest.Platform, string) {
	t.Helper()
	p := platformtest.Start(t, platformtest.Config{
		RequireCredentials: true,
		Application: platform.Application{
			Name:     "wallets",
			Concerns: []platform.Concern{pb.NewWallet(wallets{})},
			Services: []platform.Service{pb.NewWalletService(wallets{})},
		},
	})
	return p, p.Token(auth.Principal{Name: "teller", Role: auth.Submitter})
}

func TestGeneratedClientWithResponseOptions(t *testing.T) {
	lib := tools(t)
	p, token := startWallets(t)
	t.Log(python(t, generateClient(t, lib, p.HTTP()), "play_wallet.py", p.HTTP(), token))
}

func TestResponseOptions(t *testing.T) {
	p, token := startWallets(t)
	const (
		key       = "Idempotency-Key: "
		replayed  = "Idempotent-Replayed: true"
		anonymous = "Authorization: "
		postings  = "POST /wallets/w/postings"
	)
	user := "Authorization: Bearer " + p.Token(auth.Principal{Name: "bob"})
	// The requests build on each other. An expected header without a value must be absent.
	for _, c := range []struct {
		name, request, body, header string
		status                      int
		wantBody, wantHeaders       string
	}{
		{
			"a create", "POST /wallets", `{"id":"w","balance_cents":5,"memo":"a b","spendingLimits":{"perDay":1,"perYear":2}}`,
			key + "open", 201,
			`{"id":"w","ownerName":"","balanceCents":5,"displayTitle":"","memo":"a b","spendingLimits":{"perDay":1,"perYear":"2"}}`,
			"Location: /wallets/w",
		},
		{
			"its stored response", "POST /wallets", `{"id":"w","balance_cents":5,"memo":"a b","spendingLimits":{"perDay":1,"perYear":2}}`,
			key + "open", 201, `"balanceCents":5,`, "Location: /wallets/w|" + replayed,
		},
		{"a hostile id", "POST /wallets", `{"id":"a/b?\r\nx"}`, "", 201, "", "Location: /wallets/a%2Fb%3F%0D%0Ax"},
		{"an id that names the parent path", "POST /wallets", `{"id":".."}`, "", 201, "", "Location: "},
		{"an id that names the collection", "POST /wallets", `{"id":"."}`, "", 201, "", "Location: "},
		{"an id of three dots", "POST /wallets", `{"id":"..."}`, "", 201, "", "Location: /wallets/..."},
		{"an oversized header", "POST /wallets", `{"id":"big","memo":"` + strings.Repeat("x", 3000) + `"}`, "", 201, "", ""},
		{"is omitted", "GET /wallets/big", "", "", 200, "", "X-Memo: "},
		{"a status of the method", "POST /wallets", `{"id":"w"}`, "", 422, `"code":6`, "Location: "},
		{"a status of the file", postings, `{"amountCents":1.2}`, "", 422, `"code":3`, ""},
		{"malformed JSON", postings, `{"amountCents":`, "", 400, `"code":3`, ""},
		{"a key that is used twice", postings, `{"amountCents":1}`, key + "open", 400, `"code":3`, ""},
		{"a failed precondition", "DELETE /wallets/w", "", `If-Match: "99"`, 412, "", ""},
		{"a missing role", postings, `{}`, user, 403, "", ""},
		{"a refusal", postings, `{"amountCents":-6}`, key + "debit", 402, `"code":9`, "X-Balance: "},
		{"a function", postings, `{"amountCents":"10"}`, key + "credit", 201, `{"newBalance":15,"bonusPoints":20}`, "X-Balance: 15"},
		{"the stored refusal", postings, `{"amountCents":-6}`, key + "debit", 402, `"code":9`, ""},
		{"the function's stored response", postings, `{"amountCents":10}`, key + "credit", 201, "", "X-Balance: 15|" + replayed},

		{"2^53", "POST /wallets", `{"id":"rich","balanceCents":9007199254740992}`, "", 201, `:9007199254740992,`, ""},
		{"an instance beyond it", "POST /wallets/rich/postings", `{"amountCents":1}`, "", 422, "balance_cents", ""},
		{"a response beyond it", postings, `{"amountCents":9007199254740000}`, "", 422, "bonus_points", ""},
		{"a body beyond it", postings, `{"amountCents":-9007199254740993}`, "", 422, "amount_cents", ""},
		{"a query beyond it", "PUT /wallets/x?openingCents=9007199254740993", "", "", 422, "opening_cents", ""},
		{"none has committed", "GET /wallets/w", "", "", 200, `"balanceCents":15,`, "Cache-Control: private, max-age=60|X-Memo: a%20b"},

		{"a private field", "GET /wallets/w", "", user, 200, `"memo":""`, "Cache-Control: private, max-age=60|X-Memo: "},
		{
			"a public response", "GET /wallets/w", "", anonymous, 200, `"memo":""`,
			"Cache-Control: public, max-age=60, s-maxage=600|Vary: Authorization, X-Api-Key",
		},
		{"not modified", "GET /wallets/w", "", "If-None-Match: *", 304, "", "Cache-Control: private, max-age=60"},
		{"an error is not cached", "GET /wallets/none", "", anonymous, 410, `"code":5`, "Cache-Control: no-store"},
		{"response_body", "GET /wallets/w/limits", "", "", 200, `{"perDay":1,"perYear":"2"}`, ""},
		{"an instance in an Any", "POST /v1/read", `{"concern":"wallet","keys":["w"]}`, "", 200, `"balanceCents":15,`, ""},
		{"Connect", "POST /wallet.v1.WalletService/Post", `{"walletId":"w"}`, "", 200, `{"newBalance":15,`, "X-Balance: "},

		{"an implied mask", "PATCH /wallets/w", `{"displayTitle":"1"}`, "", 200, `"displayTitle":"1"`, ""},
		{
			"a mask in the query", "PATCH /wallets/w?updateMask=displayTitle,spendingLimits.perDay",
			`{"displayTitle":"2","memo":"no"}`, "", 200,
			`"displayTitle":"2","memo":"a b","spendingLimits":{"perDay":0,"perYear":"2"}`, "",
		},
		{
			"a mask in the body", "POST /wallets:update", `{"wallet":{"id":"w","displayTitle":"3"},"updateMask":"displayTitle,memo"}`,
			"", 200, `"displayTitle":"3","memo":""`, "",
		},

		{"a chosen status", "PUT /wallets/new", "", key + "put", 201, "", "Location: /wallets/new|Content-Language: pt|X-Undeclared: "},
		{"is chosen again for a retry", "PUT /wallets/new", "", key + "put", 201, "", "X-Http-Code: |" + replayed},
		{"the default status", "PUT /wallets/new", "", "", 200, "", ""},
		{"a chosen error status", "PUT /wallets/refused-451", "", "", 451, `"code":7`, "Content-Language: "},
		{"an undeclared status", "PUT /wallets/refused-503", "", "", 403, "", ""},
		{"an error cannot pass for a success", "PUT /wallets/refused-201", "", "", 403, "", ""},
		{"an outage cannot pass for a refusal", "PUT /wallets/outage", "", "", 503, "", "Retry-After: 1"},
		{"no content", "DELETE /wallets/new", "", key + "close", 204, "", "Content-Type: "},
		{"stored without content", "DELETE /wallets/new", "", key + "close", 204, "", replayed},
	} {
		res, body := send(t, p, token, c.request, c.body, c.header)
		if res.status != c.status || !strings.Contains(body, c.wantBody) {
			t.Errorf("%s: got %d %.300s, want %d %s", c.name, res.status, body, c.status, c.wantBody)
		}
		for line := range strings.SplitSeq(c.wantHeaders, "|") {
			if name, value, _ := strings.Cut(line, ": "); res.header.Get(name) != value {
				t.Errorf("%s: %s is %q, want %q", c.name, name, res.header.Get(name), value)
			}
		}
	}

	t.Run("the location of a pending transaction is not replaced", func(t *testing.T) {
		res, body := send(t, p, token, "PUT /wallets/later", "", "Prefer: respond-async")
		if res.status != http.StatusAccepted || !strings.HasPrefix(res.header.Get("Location"), "/v1/txns/") {
			t.Errorf("got %d %s with %v", res.status, body, res.header)
		}
	})

	clients := p.Clients().As(token)
	for name, conn := range map[string]grpc.ClientConnInterface{"gRPC": clients.GRPC(), "HTTP": clients.HTTP()} {
		t.Run("a stub gets the codes over "+name, func(t *testing.T) {
			api := pb.NewWalletServiceClient(conn)
			w, err := api.Open(t.Context(), &pb.Wallet{Id: name, Label: "title", BalanceCents: 7})
			if err != nil || w.GetLabel() != "title" || w.GetBalanceCents() != 7 {
				t.Errorf("Open: %v, %v", w, err)
			}
			_, err = api.Post(t.Context(), &pb.PostRequest{WalletId: name, AmountCents: -8})
			if status.Code(err) != codes.FailedPrecondition {
				t.Errorf("a debit over the limit: %v", err)
			}
			if _, err := api.Open(t.Context(), &pb.Wallet{BalanceCents: 1<<53 + 1}); status.Code(err) != codes.InvalidArgument {
				t.Errorf("a balance beyond 2^53: %v", err)
			}
			if _, err := api.Close(t.Context(), &pb.Key{Id: name}); err != nil {
				t.Errorf("Close: %v", err)
			}
		})
	}
}

type responseHead struct {
	status int
	header http.Header
}

// send makes a request such as "GET /path". header has the form "Name: value", and an empty value removes the header.
func send(t *testing.T, p *platformtest.Platform, token, request, body, header string) (responseHead, string) {
	t.Helper()
	verb, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(t.Context(), verb, p.HTTP()+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	name, value, _ := strings.Cut(header, ": ")
	r.Header.Del(name)
	if value != "" {
		r.Header.Set(name, value)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return responseHead{res.StatusCode, res.Header}, string(text)
}

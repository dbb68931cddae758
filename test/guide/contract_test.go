package guide

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	pb "github.com/rocketcycle/rocketcycle/test/guide/proto/credits/v1"
)

// This file has the code of docs/guide/contracts.md.

func legacyFormat(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/api/") {
			r = r.Clone(edge.WithErrorWriter(r.Context(), writeLegacyError))
			if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Token "); ok {
				r.Header.Set("Authorization", "Bearer "+token)
			}
		}
		next.ServeHTTP(w, r)
	})
}

func writeLegacyError(w http.ResponseWriter, status int, err *txn.Error) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]string{"error": err.Message})
}

func spend(runner txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		amount, err := strconv.ParseInt(r.FormValue("amount"), 10, 64)
		if err != nil || amount <= 0 {
			edge.WriteError(w, r, txn.Errorf(errcode.InvalidArgument, "amount must be a positive number"))
			return
		}
		user, _ := auth.PrincipalFrom(r.Context())
		step := pb.CreditsServiceSpend(&pb.SpendRequest{Account: user.Name, Amount: amount})
		account, err := txn.Do(r.Context(), runner, step.Final())
		if err != nil {
			edge.WriteError(w, r, err)
			return
		}
		_, _ = fmt.Fprintf(w, "balance=%d\n", account.GetBalance())
	})
}

func TestExistingContractIsServed(t *testing.T) {
	runner := creditsRunner(t, nil)
	runner.Put(&pb.Account{Id: "ann", Balance: 10})
	credits := pb.NewCreditsService(Credits{})
	credits.Routes = []service.Route{{Pattern: "POST /api/spend", EndUsers: true, Handler: spend}}
	e := edgetest.Start(t, edgetest.Config{
		Services: []service.Definition{credits}, Runner: runner, RequireCredentials: true, Edge: edge.Config{Wrap: legacyFormat},
	})
	check := func(path, token, key, form, want string) {
		t.Helper()
		request := must(http.NewRequestWithContext(t.Context(), http.MethodPost, e.URL()+path, strings.NewReader(form)))
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		request.Header.Set("Authorization", "Token "+token)
		request.Header.Set("Idempotency-Key", key)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if got := fmt.Sprint(response.StatusCode, " ", string(must(io.ReadAll(response.Body)))); !strings.HasPrefix(got, want) {
			t.Errorf("%s with the key %s: got %s, want %s", form, key, got, want)
		}
	}
	ann := e.Token(auth.Principal{Name: "ann"})
	check("/api/spend", ann, "first", "amount=3", "200 balance=7")
	check("/api/spend", ann, "first", "amount=3", "200 balance=7")
	check("/api/spend", ann, "negative", "amount=-3", `400 {"error":"amount must be a positive number"}`)
	check("/api/spend", "forged", "forged", "amount=3", `401 {"error":"`)
	check("/api/spend", e.Token(auth.Principal{Name: "bob"}), "first", "amount=3", `404 {"error":"`)
	check("/v1/other", ann, "other", "", `401 {"code":16`)

	restore := e.Inject(edgetest.LoseResponse())
	check("/api/spend", ann, "lost", "amount=2", "50")
	restore()
	check("/api/spend", ann, "lost", "amount=2", "200 balance=5")
}

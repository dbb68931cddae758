package recipes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file has the code of docs/guide/contracts.md.

// LegacyFormat translates the credentials and the errors of an existing API. It is for edge.Config.Wrap.
func LegacyFormat(next http.Handler) http.Handler {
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

// LegacyService serves a path of the existing API.
func LegacyService() service.Definition {
	credits := pb.NewCreditsService(Credits{})
	credits.Routes = []service.Route{{Pattern: "POST /api/spend", EndUsers: true, Handler: spend}}
	return credits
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

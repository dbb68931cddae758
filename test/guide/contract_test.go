package guide

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/recipes"
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

func TestExistingContractIsServed(t *testing.T) {
	runner := creditsRunner(t, nil)
	runner.Put(&pb.Account{Id: "ann", Balance: 10})
	e := edgetest.Start(t, edgetest.Config{
		Services: []service.Definition{recipes.LegacyService()}, Runner: runner, RequireCredentials: true,
		Edge: edge.Config{Wrap: recipes.LegacyFormat},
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

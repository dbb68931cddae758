package gateway_test

import (
	"net/http"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// HTTP responses report the limit and the remaining capacity. A rejection also has a retry delay.
func TestRateLimitHeaders(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{MaxInFlight: 2, AllowedOrigins: []string{"https://game.example"}}, &fake{read: b.read})
	const policy = `"in-flight";q=2;qu="concurrent-requests"`
	check := func(a answer, code int, left, after string) {
		t.Helper()
		if a.Code != code || a.Header.Get("RateLimit-Policy") != policy || a.Header.Get("RateLimit") != left ||
			a.Header.Get("Retry-After") != after {
			t.Errorf("%d %v", a.Code, a.Header)
		}
	}
	check(s.do(http.MethodGet, "/v1/nothing", ""), 404, `"in-flight";r=1`, "")
	var waiting sync.WaitGroup
	defer waiting.Wait()
	for range 2 {
		waiting.Go(func() {
			if a, err := s.try(http.MethodGet, "/v1/players/p", nil); err != nil || a.Code != http.StatusOK {
				t.Errorf("%d %v", a.Code, err)
			}
		})
		<-b.entered
	}
	defer close(b.release)
	check(s.do(http.MethodGet, "/v1/players/p", "", "Origin", "https://game.example"), 429, `"in-flight";r=0;t=1`, "1")
	// Health checks take no permit.
	if a := s.do(http.MethodGet, "/healthz", ""); a.Code != http.StatusOK || a.Header.Get("RateLimit") != "" {
		t.Errorf("%d %v", a.Code, a.Header)
	}
	// Over gRPC the retry delay is in the status details, which the contract tests check.
	if _, err := s.client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{}); codeOf(err) != codes.ResourceExhausted {
		t.Error(err)
	}
}

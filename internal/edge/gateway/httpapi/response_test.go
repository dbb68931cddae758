package httpapi

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestOwnHeadersAreAddedToThoseOfCORS(t *testing.T) {
	m := &dispatch.Method{Response: &httprule.Response{Headers: []httprule.Header{{Name: "X-Total", Value: "3"},
		{Name: "Vary", Value: "Accept"}}}}
	h := http.Header{exposeHeaders: {"Etag"}, "Vary": {"Origin"}}
	(&Handler{}).setOwnHeaders(h, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil), m, nil, nil)
	if h.Get(exposeHeaders) != "Etag, X-Total, Vary" || !slices.Equal(h["Vary"], []string{"Origin", "Accept"}) {
		t.Errorf("the headers are %v", h)
	}
}

// With the application's status, a client would take such an error for a refusal without effect.
func TestErrorThatMayHaveEffectsIsNoRefusal(t *testing.T) {
	if !isRefusal(rpcstatus.New(codes.FailedPrecondition, "", map[string]string{errdetail.Saga: errdetail.SagaCompensated}, "refused")) {
		t.Error("a compensated saga is not a refusal")
	}
	for _, details := range []map[string]string{
		{errdetail.Outcome: errdetail.OutcomeUnknown},
		{errdetail.Outcome: errdetail.OutcomeKept},
		{errdetail.Saga: errdetail.SagaStuck},
		{errdetail.Kept: "1"},
	} {
		if isRefusal(rpcstatus.New(codes.FailedPrecondition, "", details, "failed")) {
			t.Errorf("an error with %v is a refusal", details)
		}
	}
}

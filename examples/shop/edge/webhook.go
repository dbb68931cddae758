package edge

import (
	"log/slog"
	"net/http"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// PaymentWebhook returns the handler that the provider calls once it has decided a pending payment. It only records the
// decision; Checkout, which waits for it, confirms the order. The first decision counts, so a repeated call is harmless.
func (s Shop) PaymentWebhook(runner txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, ok := s.Payments.Verify(r)
		if !ok {
			http.Error(w, "invalid signature", http.StatusUnauthorized)
			return
		}
		payment, err := s.Payments.Lookup(r.Context(), id) // the call may be days old
		if err == nil {
			_, err = txn.Do(r.Context(), runner, shopv1.OrderRecordPayment(payment.GetOrderId(), payment))
		}
		if err != nil && txn.CodeOf(err) != errcode.NotFound { // the order was canceled, or lost in a recovery
			slog.WarnContext(r.Context(), "cannot record a payment; the provider will call again", "payment", id, "error", err)
			http.Error(w, "try again", http.StatusServiceUnavailable)
		}
	})
}

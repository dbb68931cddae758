package main

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// slowShop is a shop whose payment provider can be stopped at a request, so that a test controls the order of events.
type slowShop struct {
	t        *testing.T
	platform *platformtest.Platform
	shop     shopv1.ShopServiceClient
	partners partner.Fake
	// charged is closed when the provider has recorded the charge, and refunding when a refund has reached it. The
	// provider then waits until respond or refund is closed.
	charged, respond, refunding, refund chan struct{}
	// done is closed when the checkout has returned order and err.
	done  chan struct{}
	order *shopv1.Order
	err   error
}

// checkOutSlowly starts the checkout of the cart "anna", and returns when its payment is pending at the provider.
func checkOutSlowly(t *testing.T, paymentTimeout time.Duration) *slowShop {
	t.Helper()
	s := &slowShop{t: t}
	for _, c := range []*chan struct{}{&s.charged, &s.respond, &s.refunding, &s.refund, &s.done} {
		*c = make(chan struct{})
	}
	charged, refunding := sync.OnceFunc(func() { close(s.charged) }), sync.OnceFunc(func() { close(s.refunding) })
	wait := func(c chan struct{}) {
		select {
		case <-c:
		case <-t.Context().Done():
		}
	}
	s.platform, s.shop = openWith(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method + " " + r.URL.Path {
		case "POST /charges":
			response := httptest.NewRecorder()
			s.partners.ServeHTTP(response, r)
			charged()
			wait(s.respond)
			_, _ = response.Body.WriteTo(w)
			return
		case "DELETE /charges":
			refunding()
			wait(s.refund)
		}
		s.partners.ServeHTTP(w, r)
	}), paymentTimeout)
	_, err := s.shop.CreateCart(within(t), &shopv1.CreateCartRequest{Id: "anna"})
	if err == nil {
		_, err = s.shop.PutItem(within(t), &shopv1.PutItemRequest{CartId: "anna", ProductId: "tea", Quantity: 2})
	}
	if err != nil {
		t.Fatal(err)
	}
	ctx := within(t)
	go func() {
		defer close(s.done)
		s.order, s.err = s.shop.Checkout(ctx, &shopv1.CheckoutRequest{CartId: "anna", Email: "anna@example.com", Card: "slow"})
	}()
	s.await(s.charged)
	return s
}

// await waits for an event that must precede the end of the checkout.
func (s *slowShop) await(event chan struct{}) {
	s.t.Helper()
	select {
	case <-event:
	case <-s.done:
		s.t.Fatalf("the checkout has ended too early: %v, %v", s.order, s.err)
	}
}

// payment is the id that the fake provider gives to its first charge.
const payment = "1"

const webhook = "/webhooks/payments"

func (s *slowShop) decide(approve bool) {
	s.t.Helper()
	if ids := s.partners.Decide(approve); !slices.Equal(ids, []string{payment}) {
		s.t.Fatalf("the pending payments were %q, want %q", ids, payment)
	}
}

func (s *slowShop) notify() {
	s.t.Helper()
	if err := partner.Notify(within(s.t), s.platform.HTTP()+webhook, payment); err != nil {
		s.t.Fatal(err)
	}
}

// wantBooks checks the numbers of orders, kept payments and receipts, and the stock.
func (s *slowShop) wantBooks(orders int) {
	s.t.Helper()
	s.platform.Verify()
	paid, mails := 0, 0
	for _, d := range s.partners.Done() {
		if d.Paid() {
			paid++
		} else if d.Mail != nil {
			mails++
		}
	}
	if got := len(s.platform.Committed(shopv1.OrderConcern)); got != orders || paid != orders || mails != orders {
		s.t.Errorf("%d orders, %d payments and %d receipts, want %d of each", got, paid, mails, orders)
	}
	if got, want := left(s.platform), int64(stock-2*orders); got != want {
		s.t.Errorf("%d are left, want %d", got, want)
	}
}

func (s *slowShop) wantPaid() {
	s.t.Helper()
	<-s.done
	if s.err != nil || s.order.GetStatus() != shopv1.Status_PAID || s.order.GetPaymentId() != payment {
		s.t.Fatalf("got %v, %v; want a paid order", s.order, s.err)
	}
	s.wantBooks(1)
}

// wantCanceled checks that the checkout has failed, and that the cart has the given number of items.
func (s *slowShop) wantCanceled(message string, items int) {
	s.t.Helper()
	<-s.done
	if status.Code(s.err) != codes.FailedPrecondition || status.Convert(s.err).Message() != message {
		s.t.Fatalf("got %v, %v; want the error %q", s.order, s.err, message)
	}
	s.wantBooks(0)
	if cart, ok := s.platform.Committed(shopv1.CartConcern)["anna"].(*shopv1.Cart); !ok || len(cart.GetItems()) != items {
		s.t.Errorf("the cart is %v, want %d items", cart, items)
	}
}

func TestWebhookCompletesPaymentOnlyIfProviderHasSignedIt(t *testing.T) {
	s := checkOutSlowly(t, time.Hour)
	close(s.respond)
	s.notify() // the payment is still pending
	s.decide(true)
	body := strings.NewReader(`{"payment_id": "1"}`)
	forged, err := http.NewRequestWithContext(within(t), http.MethodPost, s.platform.HTTP()+webhook, body)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(forged)
	if err != nil || response.Body.Close() != nil || response.StatusCode != http.StatusUnauthorized {
		t.Errorf("a webhook without a signature: %v, %v", response, err)
	}
	select {
	case <-s.done:
		t.Fatalf("a forged webhook has ended the checkout: %v, %v", s.order, s.err)
	case <-time.After(time.Second):
	}
	s.notify()
	s.notify()
	s.wantPaid()
	s.notify()
	s.wantBooks(1)
}

func TestWebhookBeforeSagaWaits(t *testing.T) {
	s := checkOutSlowly(t, time.Hour)
	s.decide(true)
	s.notify()
	close(s.respond)
	s.wantPaid()
}

func TestWebhookDeclinesPayment(t *testing.T) {
	s := checkOutSlowly(t, time.Hour)
	close(s.respond)
	close(s.refund)
	if _, err := s.shop.CreateCart(within(t), &shopv1.CreateCartRequest{Id: "anna"}); err != nil { // this must not block the compensation
		t.Fatal(err)
	}
	s.decide(false)
	s.notify()
	s.wantCanceled("the card was refused", 0)
}

// The provider takes the money after the saga has given up. The webhook arrives during the compensation, and again after it.
func TestWebhookAfterTimeoutKeepsNoMoney(t *testing.T) {
	s := checkOutSlowly(t, 100*time.Millisecond)
	close(s.respond)
	s.await(s.refunding)
	s.decide(true)
	s.notify()
	close(s.refund)
	s.wantCanceled("the payment was not completed within 100ms", 1)
	s.notify()
	s.wantBooks(0)
}

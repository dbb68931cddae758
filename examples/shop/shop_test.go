package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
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

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

const price, stock = 450, 20

// open returns a running shop that sells tea, and its partners.
func open(t *testing.T) (*platformtest.Platform, shopv1.ShopServiceClient, *partner.Fake) {
	t.Helper()
	partners := &partner.Fake{}
	p, shop := openWith(t, partners, time.Hour)
	return p, shop, partners
}

// openWith returns a running shop that sells tea.
func openWith(t *testing.T, partners http.Handler, paymentTimeout time.Duration) (*platformtest.Platform, shopv1.ShopServiceClient) {
	t.Helper()
	server := httptest.NewServer(partners)
	t.Cleanup(server.Close)
	p := platformtest.Start(t, platformtest.Config{
		Application: application(partner.Client{URL: server.URL, Secret: partner.FakeSecret}, paymentTimeout),
		DSN:         platformtest.Database(t), Processors: 2, ActiveProcessors: 2,
	})
	shop := shopv1.NewShopServiceClient(p.Conn())
	_, err := shop.CreateProduct(within(t), &shopv1.CreateProductRequest{
		Product: &shopv1.Product{Id: "tea", Name: "Green tea", Price: price, Stock: stock},
	})
	if err != nil {
		t.Fatal(err)
	}
	return p, shop
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// buy puts tea into a new cart, and checks out.
func buy(t *testing.T, shop shopv1.ShopServiceClient, quantity int64, card string) (cart string, order *shopv1.Order, err error) {
	t.Helper()
	c, err := shop.CreateCart(within(t), &shopv1.CreateCartRequest{})
	if err == nil {
		_, err = shop.PutItem(within(t), &shopv1.PutItemRequest{CartId: c.GetId(), ProductId: "tea", Quantity: quantity})
	}
	if err != nil {
		t.Fatal(err)
	}
	order, err = shop.Checkout(within(t), &shopv1.CheckoutRequest{CartId: c.GetId(), Email: "anna@example.com", Card: card})
	return c.GetId(), order, err
}

func left(p *platformtest.Platform) int64 {
	return platformtest.Sum(p, shopv1.ProductConcern, (*shopv1.Product).GetStock)
}

func TestCheckout(t *testing.T) {
	p, shop, partners := open(t)
	cart, order, err := buy(t, shop, 2, "visa")
	if err != nil || order.GetStatus() != shopv1.Status_PAID || order.GetTotal() != 2*price || order.GetPaymentId() == "" {
		t.Fatalf("%v, %v", order, err)
	}
	if _, err := shop.Checkout(within(t), &shopv1.CheckoutRequest{CartId: cart, Card: "visa"}); status.Code(err) != codes.NotFound {
		t.Errorf("the same cart again: %v", err)
	}

	// A failed payment restores the cart and the stock.
	cart, _, err = buy(t, shop, 3, "empty")
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("an empty card: %v", err)
	}
	if got := left(p); got != stock-2 {
		t.Errorf("%d are left", got)
	}
	// So does an address that the SQL index on orders cannot hold.
	_, err = shop.Checkout(within(t), &shopv1.CheckoutRequest{
		CartId: cart, Email: strings.Repeat("a", 2800) + "@example.com", Card: "visa",
	})
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "field email") || left(p) != stock-2 {
		t.Errorf("a long address: %v, and %d are left", err, left(p))
	}
	if order, err = shop.Checkout(within(t), &shopv1.CheckoutRequest{
		CartId: cart, Email: "anna@example.com", Card: "visa",
	}); err != nil || order.GetTotal() != 3*price {
		t.Errorf("with another card: %v, %v", order, err)
	}
	if _, _, err = buy(t, shop, stock, "visa"); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("an order that exceeds the stock: %v", err)
	}
	report, err := shop.MakeReport(within(t), &shopv1.MakeReportRequest{})
	if err != nil || report.GetOrders() != 2 || report.GetRevenue() != 5*price {
		t.Errorf("%v, %v", report, err)
	}
	p.Verify()
	if done := partners.Done(); len(done) != 4 {
		t.Errorf("the partners have %v, want two payments and two mails", done)
	}
}

// Demand exceeds the stock, partners fail, hang and respond twice, and a processor is killed. No
// customer is charged twice, no item is sold twice, and every buyer gets a receipt.
func TestCheckoutAppliesOnceUnderFaults(t *testing.T) {
	p, shop, partners := open(t)
	partners.SetFaults(partner.Faults{Fail: 0.2, Hang: 0.1, Twice: 0.3})
	// The pauses between retries grow, so while the faults last, a run of bad luck can outlast any timeout.
	recovery := time.AfterFunc(20*time.Second, func() { partners.SetFaults(partner.Faults{}) })
	defer recovery.Stop()
	var wg sync.WaitGroup
	for range stock + 5 {
		wg.Go(func() {
			if _, _, err := buy(t, shop, 1, "visa"); err != nil && status.Code(err) != codes.FailedPrecondition {
				t.Errorf("a checkout has neither succeeded nor been refused: %v", err)
			}
		})
	}
	p.Processors[0].Kill()
	wg.Wait()
	p.Verify()
	if got := left(p); got != 0 {
		t.Errorf("%d are left", got)
	}
	orders, paid, mails := p.Committed(shopv1.OrderConcern), map[string]int{}, map[string]int{}
	for key, d := range partners.Done() {
		switch {
		case d.Mail != nil:
			mails[d.Mail.Order]++
		case d.Paid():
			paid[d.Charge.Order]++
			if o, ok := orders[d.Charge.Order].(*shopv1.Order); !ok || o.GetTotal() != d.Charge.Amount || o.GetPaymentId() != d.ID {
				t.Errorf("charge %s is for order %v", key, o)
			}
		}
	}
	if fmt.Sprint(len(orders), len(paid), len(mails)) != fmt.Sprint(stock, stock, stock) {
		t.Errorf("%d orders, %d payments and %d mails, want %d of each", len(orders), len(paid), len(mails), stock)
	}
}

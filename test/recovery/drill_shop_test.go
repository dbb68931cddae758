package recovery

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Checkouts reach the payment provider, and are then lost with Kafka. Their retries must neither pay again nor get goods
// for a charge that does not cover them. The same holds for requests that are repeated after their keys have expired.
func TestDrillCheckoutsRunAgain(t *testing.T) {
	programtest.LongDrill(t)
	s := openShop(t)
	for _, cart := range []string{"paid", "pending", "refunded", "cancelled", "changed", "foreign", "abandoned"} {
		s.fill(cart)
	}
	s.stop()
	beforeCheckouts := s.copyDatabase()

	s.start()
	orders, keys := map[string]*shopv1.Order{}, map[string]string{}
	for _, cart := range []string{"paid", "refunded", "changed", "abandoned"} {
		orders[cart] = s.checkOut(cart, "visa", codes.OK)
		keys[cart] = *s.chargeKey.Load()
	}
	testkit.Eventually(t, "the receipts are sent", func() error { return s.compareReceipts(4) })
	programtest.RunProgram(t, s.program, nil, "txn", "cancel", s.submit("cancelled"), "--edge", s.process.Addresses.GRPC).Want(t, 0)
	s.checkOut("cancelled", "slow", codes.Canceled)
	s.submit("pending")
	s.checkOut("foreign", "empty", codes.FailedPrecondition)
	foreign, err := s.provider.Charge(t.Context(), *s.chargeKey.Load(), partner.Charge{Order: "another", Amount: teaPrice})
	if err != nil {
		t.Fatal(err)
	}
	s.process.Kill()

	s.broker.Close()
	s.startBroker("")
	s.DSN = beforeCheckouts
	s.command("log", "recover", "--yes", "--accept-loss").Want(t, 0)
	s.partners.Decide(true) // its webhook is lost
	if err := s.provider.Refund(t.Context(), keys["refunded"], orders["refunded"].GetId()); err != nil {
		t.Fatal(err)
	}
	charges := len(s.charges())
	s.start()

	again := s.checkOut("paid", "visa", codes.OK)
	if first := orders["paid"]; again.GetId() != first.GetId() || again.GetPaymentId() != first.GetPaymentId() {
		t.Errorf("the retry has the order %v, want %v", again, first)
	}
	s.checkOut("pending", "slow", codes.OK)
	s.checkOut("refunded", "visa", codes.FailedPrecondition)
	s.checkOut("cancelled", "slow", codes.FailedPrecondition)
	s.put("changed", 5)
	s.checkOut("changed", "visa", codes.FailedPrecondition)
	s.checkOut("foreign", "empty", codes.FailedPrecondition)
	testkit.Eventually(t, "the new receipt is sent", func() error { return s.compareReceipts(5) })
	unmatched := []string{orders["abandoned"].GetPaymentId(), foreign.GetId()}
	s.stop()
	s.wantBooks(charges, 2, unmatched)

	if _, err := programtest.Value[int64](s.Platform,
		`WITH expired AS (UPDATE rkcy_outcome SET written = written - interval '25h' RETURNING 1)
		SELECT count(*) FROM expired`); err != nil {
		t.Fatal(err)
	}
	s.start()
	s.fill("paid")
	s.checkOut("paid", "visa", codes.AlreadyExists)
	s.put("changed", 1) // now it matches the charge, which has been refunded
	s.checkOut("changed", "visa", codes.FailedPrecondition)
	s.stop()
	s.wantBooks(charges, 2, unmatched)
}

const teaPrice, teaStock = 450, 100

// shopDrill is a drill that runs examples/shop. Each checkout uses the id of its cart as its idempotency key.
type shopDrill struct {
	*drill
	program  string
	process  *programtest.Process
	client   shopv1.ShopServiceClient
	partners partner.Fake
	provider partner.Client
	// chargeKey is the idempotency key of the last charge that has reached the provider.
	chargeKey atomic.Pointer[string]
}

// openShop returns a running shop that sells tea.
func openShop(t *testing.T) *shopDrill {
	t.Helper()
	s := &shopDrill{drill: &drill{Platform: programtest.NewPlatform(t)}, program: childproc.Build(t, "examples/shop")}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Path == "/charges" {
			s.chargeKey.Store(new(r.Header.Get("Idempotency-Key")))
		}
		s.partners.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	s.provider.URL = server.URL
	s.WriteFile(s.read("platform.yaml"))
	s.startBroker("")
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.command("platform", "update").Want(t, 0)
	s.command("db", "migrate").Want(t, 0)
	s.start()
	tea := &shopv1.Product{Id: "tea", Name: "Green tea", Price: teaPrice, Stock: teaStock}
	if _, err := s.client.CreateProduct(s.within(), &shopv1.CreateProductRequest{Product: tea}); err != nil {
		t.Fatal(err)
	}
	return s
}

// read returns a file of the example.
func (s *shopDrill) read(name string) string {
	s.T.Helper()
	text, err := os.ReadFile("../../examples/shop/" + name)
	if err != nil {
		s.T.Fatal(err)
	}
	return string(text)
}

func (s *shopDrill) command(args ...string) programtest.Result {
	s.T.Helper()
	return programtest.RunProgram(s.T, s.program, s.Env(), append(args, "-f", s.File)...)
}

func (s *shopDrill) start() {
	s.T.Helper()
	env := append(s.Env(), "SHOP_PARTNERS="+s.provider.URL)
	s.process = s.LaunchProgram(s.program, env, "-f", s.File, "--set", "edge.admin_api=true").AwaitReady()
	s.process.Client() // connects
	s.client = shopv1.NewShopServiceClient(s.process.Conn)
}

// stop stops the shop once its database has every acknowledged transaction, which a report waits for.
func (s *shopDrill) stop() {
	s.T.Helper()
	_, err := s.client.MakeReport(s.within(), &shopv1.MakeReportRequest{})
	if err != nil && status.Code(err) != codes.AlreadyExists {
		s.T.Fatal(err)
	}
	s.process.Stop()
}

func (s *shopDrill) within(headers ...string) context.Context {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(s.T.Context(), headers...), programtest.Patience)
	s.T.Cleanup(cancel)
	return ctx
}

// fill creates a cart with one unit of tea.
func (s *shopDrill) fill(cart string) {
	s.T.Helper()
	if _, err := s.client.CreateCart(s.within(), &shopv1.CreateCartRequest{Id: cart}); err != nil {
		s.T.Fatal(err)
	}
	s.put(cart, 1)
}

func (s *shopDrill) put(cart string, quantity int64) {
	s.T.Helper()
	if _, err := s.client.PutItem(s.within(), &shopv1.PutItemRequest{CartId: cart, ProductId: "tea", Quantity: quantity}); err != nil {
		s.T.Fatal(err)
	}
}

func checkoutRequest(cart, card string) *shopv1.CheckoutRequest {
	return &shopv1.CheckoutRequest{CartId: cart, Email: "anna@example.com", Card: card}
}

func (s *shopDrill) checkOut(cart, card string, want codes.Code) *shopv1.Order {
	s.T.Helper()
	order, err := s.client.Checkout(s.within(edge.IdempotencyKey, cart), checkoutRequest(cart, card))
	if status.Code(err) != want {
		s.T.Fatalf("the checkout of the cart %q returned %v, %v; want %v", cart, order, err, want)
	}
	return order
}

// submit starts a checkout, and returns its transaction id once its payment is pending.
func (s *shopDrill) submit(cart string) string {
	s.T.Helper()
	var header metadata.MD
	before := len(s.charges())
	ctx := s.within(edge.IdempotencyKey, cart, edge.PreferKey, "respond-async")
	if _, err := s.client.Checkout(ctx, checkoutRequest(cart, "slow"), grpc.Header(&header)); err != nil {
		s.T.Fatal(err)
	}
	testkit.Eventually(s.T, "the payment is pending", func() error {
		if len(s.charges()) == before {
			return fmt.Errorf("the provider has no charge for the cart %q", cart)
		}
		return nil
	})
	return strings.Join(header.Get(edge.TxnIDKey), "")
}

// charges returns all charges that the provider has made, whatever their state.
func (s *shopDrill) charges() (all []partner.Done) {
	for _, d := range s.partners.Done() {
		if d.Charge != nil {
			all = append(all, d)
		}
	}
	return all
}

func (s *shopDrill) compareReceipts(want int) error {
	if got := len(s.partners.Done()) - len(s.charges()); got != want {
		return fmt.Errorf("%d receipts were sent, want %d", got, want)
	}
	return nil
}

// wantBooks checks the numbers of charges and of orders, the stock, and the charges that the README's query reports.
func (s *shopDrill) wantBooks(charges, orders int, unmatched []string) {
	s.T.Helper()
	if got := s.charges(); len(got) != charges {
		s.T.Errorf("the provider has %d charges, want %d", len(got), charges)
	}
	got, err := programtest.Value[string](s.Platform, "SELECT (SELECT count(*) FROM orders) || ' orders, stock ' || stock FROM product")
	if want := fmt.Sprintf("%d orders, stock %d", orders, teaStock-orders); got != want {
		s.T.Errorf("the shop has %s, want %s (%v)", got, want, err)
	}
	var kept []string
	for _, d := range s.charges() {
		if d.Paid() {
			kept = append(kept, fmt.Sprintf("('%s', '%s', %d)", d.ID, d.Charge.Order, d.Charge.Amount))
		}
	}
	_, query, _ := strings.Cut(s.read("README.md"), "```sql\n")
	query, _, _ = strings.Cut(query, ";")
	rows, done, err := s.Query(fmt.Sprintf(
		"WITH charge (id, order_id, amount) AS (VALUES %s) SELECT coalesce(charge_id, order_id) FROM (%s) q",
		strings.Join(kept, ", "), query))
	defer done()
	if err != nil {
		s.T.Fatal(err)
	}
	found, err := pgx.CollectRows(rows, pgx.RowTo[string])
	slices.Sort(found)
	if err != nil || !slices.Equal(found, slices.Sorted(slices.Values(unmatched))) {
		s.T.Errorf("the charges and orders without a match are %q, want %q (%v)", found, unmatched, err)
	}
}

package faults

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

const (
	goods     = 3    // number of products
	inStock   = 1000 // initial stock of each product
	customers = 8
)

// shop is the scenario that runs examples/shop in two processes and kills them in turn, while the
// payment provider and the mail service fail, hang and respond twice. Afterwards, each paid order
// must have exactly one charge and a receipt, and no other charges may exist. The remaining stock
// must match the quantities sold, and the total in the sales report must be exact.
func shop(t *testing.T) {
	c := openShop(t)
	partners := c.partners
	partners.SetFaults(partner.Faults{Fail: 0.1, Hang: 0.02, Twice: 0.2})
	ctx, closing := context.WithCancel(t.Context())
	defer closing()
	var wg sync.WaitGroup
	for n := range customers {
		wg.Go(func() {
			for i := n; ctx.Err() == nil; i++ {
				c.buy(i)
			}
		})
	}
	approving, stopApproving := context.WithCancel(t.Context())
	var provider sync.WaitGroup
	provider.Go(func() { c.approve(approving) })
	defer provider.Wait()
	defer stopApproving()
	kills := 0
	for end := time.Now().Add(*duration); kills < 4 || time.Now().Before(end); kills++ {
		have := c.orders()
		testkit.Eventually(t, "customers buy", func() error {
			if c.orders() < have+3 {
				return errors.New("too few new orders")
			}
			return nil
		})
		before := c.sum()
		if report := c.report(kills); report.GetRevenue() < before {
			t.Errorf("report %d has %d, but %d had been paid before", kills, report.GetRevenue(), before)
		}
		c.running[kills%2].kill()
		c.launch(kills % 2)
	}
	closing()
	partners.SetFaults(partner.Faults{})
	wg.Wait()
	orders := c.awaitAudit()
	c.verify()
	if report := c.report(-1); report.GetRevenue() != c.sum() || report.GetOrders() != int64(orders) {
		t.Errorf("the last report is %v; there are %d orders of %d", report, orders, c.sum())
	}
	t.Logf("%d orders, %d kills", orders, kills)
}

// shopWebhook kills both processes of the shop while payments are pending. The provider decides during the outage,
// and its webhooks reach the restarted shop, twice each. Exactly the approved payments must become orders.
func shopWebhook(t *testing.T) {
	c := openShop(t)
	var wg sync.WaitGroup
	defer wg.Wait()
	var decided []string
	for _, want := range []codes.Code{codes.FailedPrecondition, codes.OK} {
		for i := range customers {
			wg.Go(func() { c.checkOut(i, "slow", want) })
		}
		testkit.Eventually(t, "the payments are pending", func() error {
			if n := len(c.partners.Done()) - len(decided); n < customers {
				return fmt.Errorf("%d of %d have reached the provider", n, customers)
			}
			return nil
		})
		if want != codes.OK {
			decided = c.partners.Decide(false)
		}
	}
	time.Sleep(time.Second) // let the last sagas begin to wait
	c.running[0].kill()
	c.running[1].kill()
	decided = append(decided, c.partners.Decide(true)...)
	if c.orders() > 0 {
		t.Errorf("%d orders were acknowledged before their webhooks", c.orders())
	}
	c.launch(0)
	c.launch(1)
	for _, id := range slices.Concat(decided, decided) {
		if err := partner.Notify(c.within(), c.webhook, id); err != nil {
			t.Fatal(err)
		}
	}
	wg.Wait()
	defer c.verify()
	if orders := c.awaitAudit(); orders != customers {
		t.Errorf("%d orders are paid, want %d", orders, customers)
	}
}

// openShop starts examples/shop in two processes, and stocks it.
func openShop(t *testing.T) *shopper {
	t.Helper()
	kafka := broker(t)
	partners := &partner.Fake{}
	server := httptest.NewServer(partners)
	t.Cleanup(server.Close)
	dsn := devpostgres.Test(t).NewDatabase(t)
	program, file := childproc.Build(t, "examples/shop"), filepath.Join(t.TempDir(), "platform.yaml")
	command := func(args ...string) *exec.Cmd {
		cmd := exec.Command(program, append(args, "-f", file)...)
		cmd.Env = append(os.Environ(), "RKCY_KAFKA_BOOTSTRAP="+kafka, "RKCY_POSTGRES_DSN="+dsn, "SHOP_PARTNERS="+server.URL)
		return cmd
	}
	text, err := os.ReadFile("../../examples/shop/platform.yaml")
	if err == nil {
		err = os.WriteFile(file, bytes.Replace(text, []byte("name: shop"),
			fmt.Appendf(nil, "active_processors: all\nwithout_partition_key: [all]\nname: shop-%d", time.Now().UnixMilli()), 1), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"platform", "update"}, {"db", "migrate"}} {
		if out, err := command(args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}

	c := &shopper{t: t, partners: partners, dsn: dsn, bought: map[string]int64{}}
	addrs, httpAddrs := []string{freeAddr(t), freeAddr(t)}, []string{freeAddr(t), freeAddr(t)}
	c.verify = func() { awaitVerified(t, func() error { return oncall.Run(command("db", "verify")) }) }
	c.webhook = "http://" + httpAddrs[0] + "/webhooks/payments"
	watch, metricsAddrs := oncall.Start(t), []string{freeAddr(t), freeAddr(t)}
	watch.SetStatus(func(context.Context) error { return oncall.Run(command("status")) })
	for _, addr := range metricsAddrs {
		watch.Scrape(func() string { return addr })
	}
	c.launch = func(i int) {
		c.running[i] = start(t, fmt.Sprint("shop-", i), command("run", "--set", "edge.http="+httpAddrs[i], "--set", "edge.grpc="+addrs[i],
			"--metrics-listen", metricsAddrs[i], "--session-timeout", session.String(), "--allow-unauthenticated"), nil)
	}
	c.launch(0)
	c.launch(1)
	edges, err := client.New(client.Config{Addrs: addrs, Attempts: 10_000})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(edges.Close)
	c.shop = shopv1.NewShopServiceClient(watch.Conn(edges))
	c.stock()
	return c
}

func freeAddr(t testing.TB) string {
	t.Helper()
	return fmt.Sprint("127.0.0.1:", childproc.ReservePort(t))
}

// shopper places orders and records the acknowledged ones.
type shopper struct {
	// verify runs "db verify".
	verify func()

	t        testing.TB
	shop     shopv1.ShopServiceClient
	partners *partner.Fake
	// dsn is the address of the shop's database, and webhook the URL of the first process's webhook.
	dsn, webhook string
	running      [2]*process
	// launch starts one of the two processes, always on the same ports.
	launch func(i int)

	mu     sync.Mutex
	bought map[string]int64 // maps an order id to the order's total price
}

func (c *shopper) within() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *shopper) stock() {
	for i := range goods {
		_, err := c.shop.CreateProduct(c.within(), &shopv1.CreateProductRequest{Product: &shopv1.Product{
			Id: fmt.Sprint(i), Name: fmt.Sprint("Tea no. ", i), Price: int64(100 + i), Stock: inStock,
		}})
		if err != nil {
			c.t.Fatal(err)
		}
	}
}

// buy orders two products. Every fifth customer's card is declined, and another fifth pay by webhook.
func (c *shopper) buy(i int) {
	switch i % 5 {
	case 0:
		c.checkOut(i, "empty", codes.FailedPrecondition)
	case 1:
		c.checkOut(i, "slow", codes.OK)
	default:
		c.checkOut(i, "visa", codes.OK)
	}
}

// checkOut fills a cart and pays for it.
func (c *shopper) checkOut(i int, card string, want codes.Code) {
	cart, err := c.shop.CreateCart(c.within(), &shopv1.CreateCartRequest{})
	for j := 0; err == nil && j < 2; j++ {
		_, err = c.shop.PutItem(c.within(), &shopv1.PutItemRequest{
			CartId: cart.GetId(), ProductId: fmt.Sprint((i + j) % goods), Quantity: int64(1 + i%2),
		})
	}
	if err != nil {
		c.t.Errorf("fill a cart: %v", err)
		return
	}
	order, err := c.shop.Checkout(c.within(), &shopv1.CheckoutRequest{CartId: cart.GetId(), Email: "anna@example.com", Card: card})
	if status.Code(err) != want {
		c.t.Errorf("check out with the card %s: %v", card, err)
	}
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.bought[order.GetId()] = order.GetTotal()
	}
}

func (c *shopper) orders() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.bought)
}

// sum returns the total of the acknowledged orders.
func (c *shopper) sum() (sum int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for total := range maps.Values(c.bought) {
		sum += total
	}
	return sum
}

// report creates a sales report. number determines the report's timestamp, and must differ in each
// call.
func (c *shopper) report(number int) *shopv1.Report {
	at := timestamppb.New(time.Unix(int64(number), 0))
	report, err := c.shop.MakeReport(c.within(), &shopv1.MakeReportRequest{At: at})
	if err != nil {
		c.t.Errorf("report %d: %v", number, err)
	}
	return report
}

// approve approves pending payments and calls the webhook, until ctx is done.
func (c *shopper) approve(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(rest) {
		for _, id := range c.partners.Decide(true) {
			if err := partner.Notify(ctx, c.webhook, id); err != nil && ctx.Err() == nil {
				c.t.Error(err)
			}
		}
	}
}

// awaitAudit waits until audit succeeds, and returns the number of orders.
func (c *shopper) awaitAudit() (orders int) {
	c.t.Helper()
	testkit.Eventually(c.t, "the books agree", func() (err error) {
		orders, err = c.audit(c.dsn, c.partners.Done())
		return err
	})
	return orders
}

// audit checks the orders in the database against the charges and emails that the fake payment and
// mail services recorded. It returns the number of orders.
func (c *shopper) audit(dsn string, done map[string]partner.Done) (orders int, err error) {
	db, err := pgx.Connect(c.t.Context(), dsn)
	if err != nil {
		return 0, err
	}
	defer db.Close(c.t.Context())
	var left, sold int64
	totals := map[string]int64{}
	rows, err := db.Query(c.t.Context(), "SELECT id, total, (SELECT sum((i->>'quantity')::bigint) "+
		"FROM jsonb_array_elements(items) i)::bigint FROM orders WHERE status = $1", shopv1.Status_PAID)
	if err == nil {
		var id string
		var total, quantity int64
		_, err = pgx.ForEachRow(rows, []any{&id, &total, &quantity}, func() error {
			totals[id], sold = total, sold+quantity
			return nil
		})
	}
	if err == nil {
		err = db.QueryRow(c.t.Context(), "SELECT sum(stock)::bigint, (SELECT count(*) FROM orders) FROM product").Scan(&left, &orders)
	}
	if err != nil {
		return 0, err
	}
	charges, mails := map[string]int64{}, map[string]int64{}
	for _, d := range done {
		switch {
		case d.Mail != nil:
			mails[d.Mail.Order] = totals[d.Mail.Order]
		case d.Paid() && charges[d.Charge.Order] != 0:
			return 0, fmt.Errorf("order %s is charged twice", d.Charge.Order)
		case d.Paid():
			charges[d.Charge.Order] = d.Charge.Amount
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !maps.Equal(totals, c.bought):
		return 0, fmt.Errorf("%d orders are stored, %d were acknowledged", len(totals), len(c.bought))
	case orders != len(totals):
		return 0, fmt.Errorf("%d orders are not paid", orders-len(totals))
	case !maps.Equal(totals, charges):
		return 0, fmt.Errorf("%d orders are paid, %d were charged", len(totals), len(charges))
	case left+sold != goods*inStock:
		return 0, fmt.Errorf("%d are sold and %d left, of %d", sold, left, goods*inStock)
	case !maps.Equal(totals, mails):
		return 0, fmt.Errorf("%d orders are paid, %d have a mail", len(totals), len(mails))
	}
	return orders, nil
}

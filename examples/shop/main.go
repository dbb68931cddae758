// Command shop is a web shop built with Rocketcycle: stock, carts, payment by card, receipts by mail,
// and a report every night.
package main

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/examples/shop/db"
	"github.com/rocketcycle/rocketcycle/examples/shop/edge"
	"github.com/rocketcycle/rocketcycle/examples/shop/logic"
	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

//go:embed platform.yaml
var platformFile []byte

// partners is the default address of the payment and mail services. SHOP_PARTNERS overrides it.
const partners = "127.0.0.1:11380"

// partnersFile holds the fake partners' state. It is in the data directory of "run --embedded", so that
// deleting that directory resets both.
const partnersFile = ".shop/partners.json"

func main() {
	// A real shop would read its secret from a file.
	client := partner.Client{URL: cmp.Or(os.Getenv("SHOP_PARTNERS"), "http://"+partners), Secret: partner.FakeSecret}
	os.Exit(cli.Main(application(client, 15*time.Minute)))
}

func application(partners partner.Client, paymentTimeout time.Duration) platform.Application {
	shop := edge.Shop{Payments: partners, PaymentTimeout: paymentTimeout}
	api := shopv1.NewShopService(shop)
	api.Routes = []service.Route{{Pattern: "POST /webhooks/payments", Public: true, Handler: shop.PaymentWebhook}}
	return platform.Application{
		Name: "shop",
		Concerns: []platform.Concern{
			shopv1.NewProduct(logic.Product{}),
			shopv1.NewCart(logic.Cart{}),
			shopv1.NewOrder(logic.Order{Payments: partners}),
			shopv1.NewReport(nil),
		},
		Functions:      edge.Functions(),
		ChangeHandlers: []platform.ChangeHandler{platform.OnChange("receipts", receipts(partners))},
		Services:       []platform.Service{api},
		Examples: map[string]string{
			"CreateProduct": `id=tea name="Green tea" price=450 stock=100`,
			"Restock":       "id=tea quantity=50",
			"PutItem":       "cart_id=ID product_id=tea quantity=2",
			"Checkout":      "cart_id=ID email=anna@example.com card=visa",
			"ReadOrder":     "id=ID",
		},
		Migrations:   db.Migrations(),
		PlatformFile: platformFile,
		Embedded:     embedded.Servers{},
		Commands:     []*cobra.Command{fake()},
	}
}

// fake returns the command that runs the fake partner services.
func fake() *cobra.Command {
	return &cobra.Command{
		Use: "partners", Short: "Run a fake payment provider and mail service", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			handler, err := partner.OpenFake(partnersFile)
			if err != nil {
				return err
			}
			server := &http.Server{Addr: partners, Handler: handler} //nolint:gosec // a demo server
			defer context.AfterFunc(cmd.Context(), func() { _ = server.Close() })()
			if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		},
	}
}

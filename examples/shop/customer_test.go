package main

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func code[R any](_ R, err error) codes.Code { return status.Code(err) }

func TestCustomersSeeOnlyTheirOwn(t *testing.T) {
	p, _, _ := open(t)
	signIn := func(name string) (*client.Client, shopv1.ShopServiceClient) {
		conn := edgetest.Client(t, client.Config{}, p.Clients().As(p.Token(auth.Principal{Name: name})))
		return conn, shopv1.NewShopServiceClient(conn)
	}
	annasConn, anna := signIn("anna")
	mallorysConn, mallory := signIn("mallory")
	ctx := within(t)

	_, order, err := buy(t, anna, 2, "visa")
	if err != nil || order.GetCustomer() != "anna" {
		t.Fatalf("%v, %v", order, err)
	}
	cart, _, err := buy(t, anna, 3, "empty") // the failed checkout restores the cart, with its customer
	if status.Code(err) != codes.FailedPrecondition {
		t.Fatalf("an empty card: %v", err)
	}

	checkout := &shopv1.CheckoutRequest{CartId: cart, Email: "someone@example.com", Card: "visa"}
	for want, attempts := range map[codes.Code]map[string]codes.Code{
		codes.NotFound: {
			"read order": code(mallory.ReadOrder(ctx, &shopv1.ReadOrderRequest{Id: order.GetId()})),
			"put item":   code(mallory.PutItem(ctx, &shopv1.PutItemRequest{CartId: cart, ProductId: "tea", Quantity: 9})),
			"check out":  code(mallory.Checkout(ctx, checkout)),
		},
		codes.PermissionDenied: {
			"probe for a cart": code(mallory.CreateCart(ctx, &shopv1.CreateCartRequest{Id: cart})),
			"create product": code(mallory.CreateProduct(ctx,
				&shopv1.CreateProductRequest{Product: &shopv1.Product{Name: "Air", Price: 1}})),
			"restock":      code(mallory.Restock(ctx, &shopv1.RestockRequest{Id: "tea", Quantity: 1})),
			"list reports": code(mallorysConn.List(ctx, &edgev1.ListRequest{Concern: shopv1.ReportConcern})),
			"make report":  code(mallory.MakeReport(ctx, &shopv1.MakeReportRequest{})),
		},
	} {
		for name, got := range attempts {
			if got != want {
				t.Errorf("%s: %v, want %v", name, got, want)
			}
		}
	}

	for conn, want := range map[*client.Client]string{annasConn: "[1 1 1]", mallorysConn: "[1 0 0]"} {
		var counts []int
		for _, concern := range []string{shopv1.ProductConcern, shopv1.CartConcern, shopv1.OrderConcern} {
			page, err := conn.List(ctx, &edgev1.ListRequest{Concern: concern, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE})
			if err != nil {
				t.Errorf("list %s: %v", concern, err)
			}
			counts = append(counts, len(page.GetInstances()))
		}
		if got := fmt.Sprint(counts); got != want {
			t.Errorf("a customer sees %s products, carts and orders, want %s", got, want)
		}
	}

	if order, err = anna.Checkout(ctx, checkout); err != nil || order.GetTotal() != 3*price {
		t.Fatalf("with another card: %v, %v", order, err)
	}
	if got, err := anna.ReadOrder(ctx, &shopv1.ReadOrderRequest{Id: order.GetId()}); err != nil || got.GetStatus() != shopv1.Status_PAID {
		t.Errorf("Anna reads %v, %v", got, err)
	}
}

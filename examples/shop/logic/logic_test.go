package logic_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/shop/logic"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func tea(stock int64) *shopv1.Product {
	return &shopv1.Product{Id: "tea", Name: "Green tea", Price: 450, Stock: stock}
}

func item(price, quantity int64) *shopv1.Item {
	return &shopv1.Item{ProductId: "tea", Name: "Green tea", Price: price, Quantity: quantity}
}

func TestProduct(t *testing.T) {
	products := concerntest.Of(shopv1.NewProduct(logic.Product{}))
	concerntest.Run(t, products, shopv1.ProductCreate(tea(0))).Becomes(tea(0))
	concerntest.Run(t, products, shopv1.ProductCreate(tea(-1))).Rejected(errcode.InvalidArgument).About("stock")
	concerntest.Run(t, products, shopv1.ProductCreate(&shopv1.Product{Id: "tea", Name: "Free tea"})).
		Rejected(errcode.InvalidArgument).About("price")
	concerntest.Run(t, products, shopv1.ProductCreate(&shopv1.Product{Id: "tea", Price: 1})).Rejected(errcode.InvalidArgument).About("name")

	given := products.Given(tea(10))
	concerntest.Run(t, given, shopv1.ProductReserve("tea", item(450, 10))).Becomes(tea(0))
	concerntest.Run(t, given, shopv1.ProductReserve("tea", item(450, 11))).Rejected(errcode.FailedPrecondition,
		"there are 10 of Green tea, not 11")
	concerntest.Run(t, given, shopv1.ProductReserve("tea", item(400, 1))).Rejected(errcode.FailedPrecondition, "now costs 450")
	concerntest.Run(t, given, shopv1.ProductRestock("tea", item(0, 5))).Becomes(tea(15))
	concerntest.Run(t, given, shopv1.ProductRestock("tea", item(0, 0))).Rejected(errcode.InvalidArgument).About("quantity")
}

func TestCart(t *testing.T) {
	carts := concerntest.Of(shopv1.NewCart(logic.Cart{}))
	with := func(items ...*shopv1.Item) *shopv1.Cart { return &shopv1.Cart{Id: "c", Items: items} }
	concerntest.Run(t, carts.Given(with()), shopv1.CartPut("c", item(450, 1))).Becomes(with(item(450, 1)))
	concerntest.Run(t, carts.Given(with(item(400, 1))), shopv1.CartPut("c", item(450, 2))).Becomes(with(item(450, 2)))
	concerntest.Run(t, carts.Given(with(item(450, 2))), shopv1.CartPut("c", item(450, 0))).Becomes(with())
	concerntest.Run(t, carts.Given(with()), shopv1.CartPut("c", item(450, -1))).Rejected(errcode.InvalidArgument).About("quantity")
}

package main

import (
	"context"
	_ "embed"

	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
)

//go:embed baseline_exchange.sql
var exchangeSchema string

// The dataset of the exchange, for the tables of the handwritten service.
const (
	insertExchangeRows = `WITH m AS (INSERT INTO market VALUES ('HE3', 'Helium-3')),
		a AS (INSERT INTO account SELECT i, 0 FROM generate_series(0, $1::bigint - 1) AS i RETURNING id)
		INSERT INTO balance SELECT id, asset, 1000000000 FROM a, unnest(ARRAY['USD', 'HE3']) AS asset`
	auditExchangeRows = `SELECT (SELECT count(*) FROM request), sum(amount)::bigint
		FROM (SELECT asset, amount FROM balance` + leastConservedAsset
)

// PlaceOrder implements exchangev1.ExchangeServer.
func (s *pgxService) PlaceOrder(ctx context.Context, in *exchangev1.PlaceOrderRequest) (*exchangev1.Order, error) {
	row, err := s.once(ctx, in, "SELECT place_order($1, $2, $3, $4, $5, $6, $7, $8)",
		in.GetOwner(), in.GetMarket(), int32(in.GetSide()), in.GetPrice(), in.GetQuantity(), in.GetLifetime())
	if err != nil {
		return nil, err
	}
	return &exchangev1.Order{
		Id: row[0], Sequence: bigint(row[0]), Remaining: bigint(row[1]),
		Owner: in.GetOwner(), Market: in.GetMarket(), Side: in.GetSide(), Price: in.GetPrice(), Quantity: in.GetQuantity(),
	}, nil
}

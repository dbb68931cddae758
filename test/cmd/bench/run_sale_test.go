package main

import (
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/test/internal/sale"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/sale/proto/stadium/v1"
)

// smallSale sells some seats with the baseline, and returns its buyers and its database.
func smallSale(t *testing.T) (*sale.Crowd, *pgx.Conn) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dsn, tokens := platformtest.Database(t), devtoken.New()
	check(execute(t.Context(), dsn, saleSchema))
	pool, err := pgxpool.New(t.Context(), dsn)
	check(err)
	defer pool.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	server := grpc.NewServer()
	stadiumv1.RegisterStadiumServiceServer(server, &pgxStadium{pool: pool, tokens: tokens})
	go server.Serve(l)
	defer server.Stop()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	defer conn.Close()

	check(sale.Open(t.Context(), conn, sale.Event))
	requests, err := sale.Requests(tokens, "buyer", 21, rand.New(rand.NewPCG(1, 0)))
	check(err)
	crowd := sale.NewCrowd()
	for i, r := range requests {
		crowd.Hold(metadata.AppendToOutgoingContext(t.Context(), edge.IdempotencyKey, strconv.Itoa(i)), conn, r)
	}
	if got := crowd.Tally(); got.Answered() != 25 || got.Refused == 0 {
		t.Fatalf("got %+v, want 25 answers, with some refusals", got)
	}
	db, err := pgx.Connect(t.Context(), dsn)
	check(err)
	t.Cleanup(func() { db.Close(t.Context()) })
	return crowd, db
}

func TestSaleAuditFindsDamage(t *testing.T) {
	crowd, db := smallSale(t)
	if err := crowd.Audit(t.Context(), db); err != nil {
		t.Fatal(err)
	}
	for want, damage := range map[string]string{
		"a seat is in two orders":          `UPDATE "order" SET first = 0`,
		"a buyer has too many tickets":     `UPDATE "order" SET buyer = 'one', request_key = id`,
		"an order lacks a seat":            `UPDATE seat SET state = 0 WHERE n = 0`,
		"a seat is taken without an order": `DELETE FROM "order" WHERE buyer = 'buyer1'`,
		"the sections miscount":            `UPDATE "row" SET taken = 0`,
		"but its receipt has":              `UPDATE "order" SET buyer = 'other' WHERE buyer = 'buyer1'`,
		"have no receipt":                  `UPDATE "order" SET id = id || 'x'; UPDATE seat SET order_id = order_id || 'x' WHERE state = 1`,
		"it has 0 orders":                  `DELETE FROM "order"; UPDATE seat SET state = 0 WHERE state = 1; UPDATE "row" SET taken = 0`,
	} {
		if _, err := db.Exec(t.Context(), "BEGIN; "+damage); err != nil {
			t.Fatal(err)
		}
		if err := crowd.Audit(t.Context(), db); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", damage, err, want)
		}
		if _, err := db.Exec(t.Context(), "ROLLBACK"); err != nil {
			t.Fatal(err)
		}
	}
}

// One round that collapses must not hide behind the others.
func TestBurstRatiosReportTheWorstRound(t *testing.T) {
	r := &runner{result: &result{}, at: &broker{kind: brokerKafka}}
	round := func(succeeded int, seconds float64) burstCell {
		return burstCell{Requests: 100, Tally: sale.Tally{Succeeded: succeeded}, Seconds: seconds}
	}
	r.judgeBursts(map[string][]burstCell{
		"warm":    {round(100, 1), round(100, 1), round(100, 1)},
		"restart": {round(100, 1.5), round(5, 30), round(100, 1.5)},
		"keyed":   {round(100, 2), round(100, 2), round(100, 2)},
	})
	for name, want := range map[string]ratio{
		"restart: answered / requests":     {Value: 0.05},
		"restart: time / warm":             {Value: 1.5, Met: true},
		"keyed: commits per second / warm": {Value: 0.5},
	} {
		if got := r.result.ratio(t, name); got.Value != want.Value || got.Met != want.Met {
			t.Errorf("%s: %v, met %v; want %v, %v", name, got.Value, got.Met, want.Value, want.Met)
		}
	}
}

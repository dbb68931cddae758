package main

import (
	"errors"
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
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// smallSale sells some seats with the baseline, and returns its buyers and its database.
func smallSale(t *testing.T, method holdMethod) (*sale.Crowd, *pgx.Conn) {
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
	stadiumv1.RegisterStadiumServiceServer(server, &pgxStadium{pool: pool, tokens: tokens, method: method})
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
	crowd, db := smallSale(t, holdMethod{})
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

// The procedure repeats the application's choice of seats in SQL.
func TestSaleProcedureSellsTheSameSeats(t *testing.T) {
	const state = `SELECT (SELECT string_agg(concat_ws(' ', buyer, row_id, first, count, amount), ', ' ORDER BY row_id, first) FROM "order")
		|| (SELECT string_agg(concat_ws(' ', id, taken, fits), ', ' ORDER BY id) FROM "row" WHERE taken <> 0)`
	var got [2]string
	for i, method := range []holdMethod{{}, {Procedure: true}} {
		crowd, db := smallSale(t, method)
		if err := errors.Join(crowd.Audit(t.Context(), db), db.QueryRow(t.Context(), state).Scan(&got[i])); err != nil {
			t.Fatal(err)
		}
	}
	if got[0] != got[1] {
		t.Errorf("the transaction has sold\n%s\nand the procedure\n%s", got[0], got[1])
	}
}

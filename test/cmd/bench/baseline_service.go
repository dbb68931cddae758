package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/testkit/muxtest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/sale/proto/stadium/v1"
)

// requestTable holds the idempotency keys of the handwritten service.
const requestTable = `CREATE TABLE request (
	key uuid PRIMARY KEY, fingerprint bytea NOT NULL, response text[] NOT NULL, at timestamptz NOT NULL DEFAULT now());`

// baselineTable has the characters. Each currency is a column, and its constraint refuses an overdraft.
const baselineTable = `CREATE TABLE IF NOT EXISTS bench_character (
	id text PRIMARY KEY,
	player_id text NOT NULL,
	fullname text NOT NULL,
	active boolean NOT NULL,
	gold bigint NOT NULL CHECK (gold >= 0),
	faction_0 bigint NOT NULL CHECK (faction_0 >= 0),
	faction_1 bigint NOT NULL CHECK (faction_1 >= 0),
	faction_2 bigint NOT NULL CHECK (faction_2 >= 0)
)`

// serviceSchema is the database of the handwritten service. A request takes one statement and one round trip, so its
// row locks are held only within PostgreSQL. The function updates rows in key order to avoid deadlocks, and stores the
// response under the idempotency key. A repeated key violates the primary key, which rolls the updates back.
const serviceSchema = requestTable + baselineTable + `;

CREATE FUNCTION trade(key uuid, fingerprint bytea, lhs text, rhs text, g bigint, f bigint) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE l bench_character; r bench_character; response text[];
BEGIN
	IF lhs < rhs COLLATE "C" THEN
		UPDATE bench_character SET gold = gold - g, faction_0 = faction_0 + f WHERE id = lhs RETURNING * INTO STRICT l;
		UPDATE bench_character SET gold = gold + g, faction_0 = faction_0 - f WHERE id = rhs RETURNING * INTO STRICT r;
	ELSE
		UPDATE bench_character SET gold = gold + g, faction_0 = faction_0 - f WHERE id = rhs RETURNING * INTO STRICT r;
		UPDATE bench_character SET gold = gold - g, faction_0 = faction_0 + f WHERE id = lhs RETURNING * INTO STRICT l;
	END IF;
	response := ARRAY[l.player_id, l.fullname, l.gold::text, l.faction_0::text, r.player_id, r.fullname, r.gold::text, r.faction_0::text];
	INSERT INTO request VALUES (key, fingerprint, response);
	RETURN response;
END $$`

// deployService starts the handwritten service on a new database, with the same characters as a dataset.
func (r *runner) deployService(ctx context.Context, name string, data dataset) (_ *deployment, err error) {
	dsn, err := r.database(ctx, name+"-service-"+r.at.kind)
	if err != nil {
		return nil, err
	}
	data.insert = `INSERT INTO bench_character
SELECT '00000000-0000-7000-8000-' || lpad(i::text, 12, '0'), '00000000-0000-7000-9000-' || lpad((i / 10)::text, 12, '0'),
	'Character ' || i, true, 1000000000, 1000000000, 0, 0
FROM generate_series(0, $1::bigint - 1) AS i`
	data.audit = "SELECT (SELECT count(*) FROM request), sum(gold)::bigint FROM bench_character"
	if err := execute(ctx, dsn, serviceSchema); err != nil {
		return nil, err
	}
	d, err := r.newDeployment(ctx, sysService, dsn, nodeConfig{DSN: fmt.Sprintf("%s&pool_max_conns=%d", dsn, r.o.Conns)}, data)
	if err != nil {
		return nil, err
	}
	if err = d.resize(1); err != nil {
		d.close(ctx, &err)
		return nil, err
	}
	return d, nil
}

// runService serves the benchmarked methods with pgx, in a child process.
func runService(ctx context.Context, cfg nodeConfig) error {
	heap.Tune(0)
	pool, err := pgxpool.New(ctx, cfg.DSN)
	if err != nil {
		return err
	}
	defer pool.Close()
	tokens, err := cfg.tokens()
	if err != nil {
		return err
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	// The service gets the same stream, codec and flow control as an edge. The client asks for the time once.
	server := grpc.NewServer(muxtest.ServerOption(), grpc.StaticStreamWindowSize(1<<20), grpc.StaticConnWindowSize(4<<20))
	edgev1.RegisterClockServiceServer(server, gateway.Clock{Now: time.Now})
	streamed, s := muxtest.Register(server), &pgxService{pool: pool}
	rpgv1.RegisterRpgServiceServer(streamed, s)
	stadiumv1.RegisterStadiumServiceServer(streamed, &pgxStadium{pool: pool, tokens: tokens, skipLocked: cfg.SkipLocked})
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	err = serveChild(os.Stdin, os.Stdout, nodeReady{GRPC: l.Addr().String()}, nil)
	server.Stop()
	return errors.Join(err, <-done)
}

// pgxService implements the benchmarked methods directly on PostgreSQL.
type pgxService struct {
	rpgv1.UnimplementedRpgServiceServer
	pool *pgxpool.Pool
}

// once runs a statement whose first two arguments are the idempotency key and the fingerprint of the request. If the
// key is known, it returns the stored response instead.
func (s *pgxService) once(ctx context.Context, request proto.Message, sql string, args ...any) (response []string, err error) {
	keys := metadata.ValueFromIncomingContext(ctx, edge.IdempotencyKey)
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
	if len(keys) != 1 || err != nil {
		return nil, status.Error(codes.InvalidArgument, "the request needs one idempotency key")
	}
	key, fingerprint := strings.TrimSuffix(keys[0], txnctx.RandomKeySuffix), sha256.Sum256(encoded)
	err = s.pool.QueryRow(ctx, sql, append([]any{key, fingerprint[:]}, args...)...).Scan(&response)
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "23505" {
		return response, err
	}
	var stored []byte
	err = s.pool.QueryRow(ctx, "SELECT fingerprint, response FROM request WHERE key = $1", key).Scan(&stored, &response)
	if err == nil && !bytes.Equal(stored, fingerprint[:]) {
		return nil, status.Error(codes.InvalidArgument, "the idempotency key was used for another request")
	}
	return response, err
}

// Trade implements rpgv1.RpgServiceServer for offers of gold against faction coins.
func (s *pgxService) Trade(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	lhs, rhs := in.GetLhs(), in.GetRhs()
	row, err := s.once(ctx, in, "SELECT trade($1, $2, $3, $4, $5, $6)",
		lhs.GetCharacterId(), rhs.GetCharacterId(), lhs.GetCurrency().GetGold(), rhs.GetCurrency().GetFaction_0())
	if err != nil {
		return nil, err
	}
	character := func(id string, row []string) *rpgv1.Character {
		return &rpgv1.Character{
			Id: id, PlayerId: row[0], Fullname: row[1], Active: true,
			Currency: &rpgv1.Currency{Gold: bigint(row[2]), Faction_0: bigint(row[3])},
		}
	}
	return &rpgv1.TradeResponse{Lhs: character(lhs.GetCharacterId(), row), Rhs: character(rhs.GetCharacterId(), row[4:])}, nil
}

// bigint parses a number that PostgreSQL has formatted.
func bigint(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

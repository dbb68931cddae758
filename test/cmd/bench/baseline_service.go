package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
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
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/internal/testkit/muxtest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// requestTable holds the idempotency keys of the handwritten service. A response is a list of fields with
// fieldSeparator between them, which is cheap to build both in SQL and in Go.
const requestTable = `CREATE TABLE request (
	key uuid PRIMARY KEY, fingerprint bytea NOT NULL, response text NOT NULL, at timestamptz NOT NULL DEFAULT now());`

// uniqueViolation is the SQLSTATE of a repeated idempotency key.
const uniqueViolation = "23505"

// fieldSeparator is chr(31).
const fieldSeparator = "\x1f"

// baselineTable has the characters, with the same indexes and fillfactor as the rpg's table. Each currency is a column,
// and its constraint refuses an overdraft.
const baselineTable = `CREATE TABLE bench_character (
	id text PRIMARY KEY,
	player_id text NOT NULL,
	fullname text NOT NULL,
	active boolean NOT NULL,
	gold bigint NOT NULL CHECK (gold >= 0),
	faction_0 bigint NOT NULL CHECK (faction_0 >= 0),
	faction_1 bigint NOT NULL CHECK (faction_1 >= 0),
	faction_2 bigint NOT NULL CHECK (faction_2 >= 0),
	owner text NOT NULL DEFAULT ''
) WITH (fillfactor = 85);
CREATE INDEX ON bench_character (player_id, id);
CREATE INDEX ON bench_character (owner, id);
CREATE INDEX ON bench_character (gold DESC, id)`

// serviceSchema is the database of the handwritten service. A request takes one statement and one round trip, so its
// row locks are held only within PostgreSQL. The function updates rows in key order to avoid deadlocks, and stores the
// response under the idempotency key. A repeated key violates the primary key, which rolls the updates back.
const serviceSchema = requestTable + baselineTable + `;

CREATE FUNCTION trade(key uuid, fingerprint bytea, lhs text, rhs text, g bigint, f bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE l bench_character; r bench_character; response text;
BEGIN
	IF lhs < rhs COLLATE "C" THEN
		UPDATE bench_character SET gold = gold - g, faction_0 = faction_0 + f WHERE id = lhs RETURNING * INTO STRICT l;
		UPDATE bench_character SET gold = gold + g, faction_0 = faction_0 - f WHERE id = rhs RETURNING * INTO STRICT r;
	ELSE
		UPDATE bench_character SET gold = gold + g, faction_0 = faction_0 - f WHERE id = rhs RETURNING * INTO STRICT r;
		UPDATE bench_character SET gold = gold - g, faction_0 = faction_0 + f WHERE id = lhs RETURNING * INTO STRICT l;
	END IF;
	response := concat_ws(chr(31), l.player_id, l.fullname, l.gold, l.faction_0, r.player_id, r.fullname, r.gold, r.faction_0);
	INSERT INTO request VALUES (key, fingerprint, response);
	RETURN response;
END $$`

// deployService starts the handwritten service on a new database, with n characters.
func (r *runner) deployService(ctx context.Context, name string, n int) (_ *deployment, err error) {
	dsn, err := r.database(ctx, name+"-service")
	if err != nil {
		return nil, err
	}
	data := dataset{rows: n}
	data.insert = `INSERT INTO bench_character
SELECT '00000000-0000-7000-8000-' || lpad(i::text, 12, '0'), '00000000-0000-7000-9000-' || lpad((i / 10)::text, 12, '0'),
	'Character ' || i, true, 1000000000, 1000000000, 0, 0
FROM generate_series(0, $1::bigint - 1) AS i`
	data.audit = "SELECT (SELECT count(*) FROM request), sum(gold)::bigint FROM bench_character"
	if err := execute(ctx, dsn, serviceSchema); err != nil {
		return nil, err
	}
	d, err := r.newDeployment(ctx, sysPlain, dsn, nodeConfig{DSN: dsn}, data)
	if err != nil {
		return nil, err
	}
	if err = d.resize(1); err != nil {
		d.close(&err)
		return nil, err
	}
	return d, nil
}

// restartService restarts the handwritten service with other values of nodeConfig.Committers and Connections.
func (d *deployment) restartService(committers, connections int) error {
	if err := d.resize(0); err != nil {
		return err
	}
	d.system = choose(committers > 0, sysBatched, sysPlain)
	d.cfg.Committers = committers
	d.cfg.Connections = connections
	return d.resize(1)
}

// serviceSettings is added to the DSN of the handwritten service. Some tables are empty when a statement is planned, so
// PostgreSQL would otherwise keep scanning them as they grow.
const serviceSettings = "&enable_seqscan=off&jit=off"

// openService returns the service's pool with all connections open, as they would be in a server that has been running.
func openService(ctx context.Context, cfg nodeConfig) (*pgxpool.Pool, error) {
	size := cmp.Or(cfg.Connections, defaultConnections)
	settings := serviceSettings + choose(cfg.Committers > 0, batchSettings, "")
	pool, err := pgxpool.New(ctx, fmt.Sprintf("%s&pool_max_conns=%d%s", cfg.DSN, size, settings))
	if err != nil {
		return nil, err
	}
	for range size {
		conn, err := pool.Acquire(ctx)
		if err != nil {
			return nil, err // the process exits
		}
		defer conn.Release()
	}
	return pool, nil
}

// runService serves the benchmarked methods with pgx, in a child process.
func runService(ctx context.Context, cfg nodeConfig) (err error) {
	heap.Tune(0)
	pool, err := openService(ctx, cfg)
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
	edgev1.RegisterClockServiceServer(server, httpapi.Clock{Now: time.Now})
	streamed, plain := muxtest.Register(server), &pgxService{pool: pool}
	var trades rpgv1.RpgServiceServer = plain
	if cfg.Committers > 0 {
		batched := startGroupCommit(ctx, plain, cfg.Committers)
		defer func() { err = errors.Join(err, batched.stop()) }()
		trades = batched
	}
	rpgv1.RegisterRpgServiceServer(streamed, trades)
	stadiumv1.RegisterStadiumServiceServer(streamed, &pgxStadium{pool: pool, tokens: tokens, method: cfg.Hold})
	routes := plain.routes()
	if cfg.App == appTheater {
		routes = (&pgxTheater{pool: pool, tokens: tokens}).routes()
	}
	web := httptest.NewServer(routes)
	defer web.Close()
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	err = serveChild(os.Stdin, os.Stdout, nodeReady{GRPC: l.Addr().String(), HTTP: web.Listener.Addr().String()}, nil)
	server.Stop()
	// A service that is stopped at once, to be moved, may not have begun to serve.
	if failure := <-done; !errors.Is(failure, grpc.ErrServerStopped) {
		return errors.Join(err, failure)
	}
	return err
}

// pgxService implements the benchmarked methods directly on PostgreSQL.
type pgxService struct {
	rpgv1.UnimplementedRpgServiceServer
	pool *pgxpool.Pool
}

// keyedTrade is a trade of gold against faction coins, with what makes it idempotent.
type keyedTrade struct {
	key           uuid.UUID
	fingerprint   [sha256.Size]byte
	lhs, rhs      string
	gold, faction int64
}

// newKeyedTrade reads a request, given the values of its idempotency header.
func newKeyedTrade(in *rpgv1.TradeRequest, keys []string) (keyedTrade, error) {
	if len(keys) != 1 {
		return keyedTrade{}, status.Error(codes.InvalidArgument, "the request needs one idempotency key")
	}
	key, keyErr := uuid.Parse(strings.TrimSuffix(keys[0], txnctx.RandomKeySuffix))
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(in)
	return keyedTrade{
		key: key, fingerprint: sha256.Sum256(encoded), lhs: in.GetLhs().GetCharacterId(), rhs: in.GetRhs().GetCharacterId(),
		gold: in.GetLhs().GetCurrency().GetGold(), faction: in.GetRhs().GetCurrency().GetFaction_0(),
	}, errors.Join(keyErr, err)
}

// response decodes the stored form of the trade's response.
func (t keyedTrade) response(stored string) *rpgv1.TradeResponse {
	character := func(id string, fields []string) *rpgv1.Character {
		return &rpgv1.Character{
			Id: id, PlayerId: fields[0], Fullname: fields[1], Active: true,
			Currency: &rpgv1.Currency{Gold: bigint(fields[2]), Faction_0: bigint(fields[3])},
		}
	}
	fields := strings.Split(stored, fieldSeparator)
	return &rpgv1.TradeResponse{Lhs: character(t.lhs, fields), Rhs: character(t.rhs, fields[4:])}
}

// Trade implements rpgv1.RpgServiceServer.
func (s *pgxService) Trade(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	t, err := newKeyedTrade(in, metadata.ValueFromIncomingContext(ctx, edge.IdempotencyKey))
	if err != nil {
		return nil, err
	}
	return s.tradeOnce(ctx, t)
}

// tradeOnce runs a trade in a transaction of its own. If the key is known, it returns the stored response instead.
func (s *pgxService) tradeOnce(ctx context.Context, t keyedTrade) (*rpgv1.TradeResponse, error) {
	var response string
	key := [16]byte(t.key) // pgx would send a uuid.UUID as text
	err := s.pool.QueryRow(ctx, "SELECT trade($1, $2, $3, $4, $5, $6)", key, t.fingerprint[:], t.lhs, t.rhs, t.gold, t.faction).
		Scan(&response)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == uniqueViolation {
		var stored []byte
		err = s.pool.QueryRow(ctx, "SELECT fingerprint, response FROM request WHERE key = $1", key).Scan(&stored, &response)
		if err == nil && !bytes.Equal(stored, t.fingerprint[:]) {
			return nil, status.Error(codes.InvalidArgument, "the idempotency key was used for another request")
		}
	}
	if err != nil {
		return nil, err
	}
	return t.response(response), nil
}

// bigint parses a number that PostgreSQL has formatted.
func bigint(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

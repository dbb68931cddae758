package main

import (
	"context"
	_ "embed"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

//go:embed baseline_sale.sql
var saleSchema string

// holdMethod says how pgxStadium holds seats.
type holdMethod struct {
	// Procedure makes a hold one call of a stored procedure, so that no row is locked during a round trip. Otherwise it
	// is an ordinary pgx transaction.
	Procedure bool `json:"procedure,omitempty"`
	// SkipLocked makes a buyer pass over a row that another has locked. That is faster, but may miss the best seats.
	SkipLocked bool `json:"skip_locked,omitempty"`
}

// pgxStadium sells seats with PostgreSQL alone.
type pgxStadium struct {
	stadiumv1.UnimplementedStadiumServiceServer
	pool   *pgxpool.Pool
	tokens *devtoken.Issuer
	method holdMethod
}

// CreateEvent implements stadiumv1.StadiumServiceServer.
func (s *pgxStadium) CreateEvent(ctx context.Context, e *stadiumv1.Event) (*stadiumv1.Event, error) {
	_, err := s.pool.Exec(ctx, "INSERT INTO event VALUES ($1, $2, $3)", e.GetId(), e.GetTitle(), e.GetHoldSeconds())
	return e, err
}

// AddSection implements stadiumv1.StadiumServiceServer.
func (s *pgxStadium) AddSection(ctx context.Context, in *stadiumv1.AddSectionRequest) (*stadiumv1.Section, error) {
	const insert = `WITH b AS (INSERT INTO block VALUES ($1, $2, $3, $4, $5)),
		r AS (INSERT INTO "row" SELECT $1 || '-' || r, $2, $1, $4 * 1000 + r, $7, 0, least($7, 4)
			FROM generate_series(0, $6 - 1) AS r RETURNING id)
		INSERT INTO seat SELECT id, n, $2, $1 FROM r, generate_series(0, $7 - 1) AS n`
	c := in.GetSection()
	_, err := s.pool.Exec(ctx, insert, c.GetId(), c.GetEventId(), c.GetName(), c.GetRank(), c.GetPrice(), in.GetRows(), in.GetWidth())
	return c, err
}

// Hold implements stadiumv1.StadiumServiceServer.
func (s *pgxStadium) Hold(ctx context.Context, in *stadiumv1.SeatsRequest) (*stadiumv1.Order, error) {
	buyer, err := s.tokens.Authenticate(ctx, auth.Credentials{Authorization: metadata.ValueFromIncomingContext(ctx, "authorization")})
	if err != nil {
		return nil, err
	}
	keys := metadata.ValueFromIncomingContext(ctx, edge.IdempotencyKey)
	if len(keys) != 1 || in.GetCount() < 1 || in.GetCount() > sale.MaxTickets {
		return nil, refusal(codes.InvalidArgument, "give one idempotency key, and ask for 1 to 4 seats")
	}
	o := &stadiumv1.Order{EventId: in.GetEventId(), Buyer: buyer.Name, Count: in.GetCount()}
	if s.method.Procedure {
		return o, s.callHold(ctx, o, keys[0])
	}
	return o, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error { return s.hold(ctx, tx, o, keys[0]) })
}

// callHold is hold as a stored procedure.
func (s *pgxStadium) callHold(ctx context.Context, o *stadiumv1.Order, key string) error {
	const query = "SELECT id, section_id, row_id, first, amount FROM hold($1, $2, $3, $4, $5)"
	err := s.pool.QueryRow(ctx, query, o.GetEventId(), o.GetBuyer(), o.GetCount(), key, s.method.SkipLocked).
		Scan(&o.Id, &o.SectionId, &o.RowId, &o.First, &o.Amount)
	raised, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case ok && raised.Message == "over the limit":
		return refusal(codes.ResourceExhausted, sale.OverLimit)
	case ok && raised.Message == "sold out":
		return refusal(codes.FailedPrecondition, sale.SoldOut)
	default:
		return err
	}
}

// hold finds the seats for an order, and stores it.
func (s *pgxStadium) hold(ctx context.Context, tx pgx.Tx, o *stadiumv1.Order, key string) error {
	// Without this lock, two requests of one buyer could both pass the check of the limit.
	if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock(hashtext($1))", o.GetBuyer()); err != nil {
		return err
	}
	const earlier = `SELECT coalesce(sum(count) FILTER (WHERE event_id = $2 AND state <> 3), 0),
		max(id) FILTER (WHERE request_key = $3) FROM "order" WHERE buyer = $1`
	var tickets int32
	var original *string
	if err := tx.QueryRow(ctx, earlier, o.GetBuyer(), o.GetEventId(), key).Scan(&tickets, &original); err != nil {
		return err
	}
	if original != nil {
		const stored = `SELECT id, section_id, row_id, first, amount FROM "order" WHERE id = $1`
		return tx.QueryRow(ctx, stored, original).Scan(&o.Id, &o.SectionId, &o.RowId, &o.First, &o.Amount)
	}
	if tickets+o.GetCount() > sale.MaxTickets {
		return refusal(codes.ResourceExhausted, sale.OverLimit)
	}
	best := `SELECT id, section_id, width, taken FROM "row" WHERE event_id = $1 AND fits > 0 AND fits >= $2
		ORDER BY rank LIMIT 1 FOR UPDATE` + choose(s.method.SkipLocked, " SKIP LOCKED", "")
	var row stadiumv1.Row
	err := tx.QueryRow(ctx, best, o.GetEventId(), o.GetCount()).Scan(&o.RowId, &o.SectionId, &row.Width, &row.Taken)
	if errors.Is(err, pgx.ErrNoRows) {
		return refusal(codes.FailedPrecondition, sale.SoldOut)
	}
	if err != nil {
		return err
	}
	span, err := sale.Take(&row, o.GetCount())
	if err != nil {
		return err
	}
	o.First = span.GetFirst()
	const store = `WITH r AS (UPDATE "row" SET taken = $7, fits = $8 WHERE id = $4),
		o AS (INSERT INTO "order" (event_id, buyer, section_id, row_id, first, count, amount, expires_at, request_key)
			SELECT $1, $2, $3, $4, $5, $6::int, price * $6::int, now() + hold_seconds * interval '1s', $9
			FROM block, event WHERE block.id = $3 AND event.id = $1 RETURNING id, amount),
		s AS (UPDATE seat SET state = 1, order_id = o.id FROM o WHERE row_id = $4 AND n >= $5 AND n < $5 + $6::int)
		SELECT id, amount FROM o`
	return tx.QueryRow(ctx, store, o.GetEventId(), o.GetBuyer(), o.GetSectionId(), o.GetRowId(), o.GetFirst(), o.GetCount(),
		row.GetTaken(), row.GetFits(), key).Scan(&o.Id, &o.Amount)
}

// refusal returns an error that the client takes for the service's own. It would retry one without ErrorInfo.
func refusal(code codes.Code, message string) error {
	st, _ := status.New(code, message).WithDetails(&errdetails.ErrorInfo{Reason: code.String()}) // fails only for the code OK
	return st.Err()
}

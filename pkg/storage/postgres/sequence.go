package postgres

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// sequenceBlock is the number of values reserved at a time.
const sequenceBlock = 1000

// Sequence allocates keys for new instances from a database sequence. It
// reserves 1,000 values at a time and refills when half are used, so that Next does
// not wait for the database. Values left when the process exits are never used. Sequence is safe
// for concurrent use.
type Sequence struct {
	name string
	pool *pgxpool.Pool
	wg   sync.WaitGroup

	mu   sync.Mutex
	free []int64
	// filling is closed when the current refill finishes. It is nil if no refill is in progress.
	filling chan struct{}
	failure error
}

// OpenSequence returns a Sequence for the named database sequence. name uses SQL syntax. The first
// values are reserved in the background.
func OpenSequence(dsn, name string) (*Sequence, error) {
	cfg, err := pgclient.ParseDSN(dsn)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "postgres: sequence %s: %w", name, err)
	}
	cfg.MaxConns = 1
	cfg.ConnConfig.ConnectTimeout = cmp.Or(cfg.ConnConfig.ConnectTimeout, 5*time.Second)
	pool, err := pgclient.NewWritePool(cfg)
	if err != nil {
		return nil, fmt.Errorf("postgres: sequence %s: %w", name, err)
	}
	s := &Sequence{name: name, pool: pool}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fill()
	return s, nil
}

// Next returns an unused value. It blocks only if no reserved values are left, and then fails with
// errcode.Unavailable if the database is unavailable.
func (s *Sequence) Next(ctx context.Context) (string, error) {
	for {
		s.mu.Lock()
		if len(s.free) < sequenceBlock/2 && s.filling == nil {
			s.fill()
		}
		if len(s.free) > 0 {
			n := s.free[0]
			s.free = s.free[1:]
			s.mu.Unlock()
			return strconv.FormatInt(n, 10), nil
		}
		filling := s.filling
		s.mu.Unlock()
		select {
		case <-filling:
		case <-ctx.Done():
			return "", txn.Errorf(errcode.DeadlineExceeded, "timed out waiting for sequence values: %w", ctx.Err())
		}
		s.mu.Lock()
		failure := s.failure
		s.mu.Unlock()
		if failure != nil {
			return "", txn.Errorf(errcode.Unavailable, "cannot reserve more sequence values: %w", failure)
		}
	}
}

// fill reserves values in the background. The caller must hold s.mu.
func (s *Sequence) fill() {
	filling := make(chan struct{})
	s.filling = filling
	s.wg.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		rows, err := s.pool.Query(ctx, "SELECT nextval($1::text::regclass) FROM generate_series(1, $2)", s.name, sequenceBlock)
		var more []int64
		if err == nil {
			more, err = pgx.CollectRows(rows, pgx.RowTo[int64])
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.filling, s.failure = nil, nil
		if err != nil {
			s.failure = fmt.Errorf("postgres: sequence %s: %w", s.name, pgclient.Describe(err))
		}
		s.free = append(s.free, more...)
		close(filling)
	})
}

// Close closes the database connection.
func (s *Sequence) Close() {
	s.pool.Close()
	s.wg.Wait()
}

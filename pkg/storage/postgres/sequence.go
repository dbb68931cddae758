package postgres

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// sequenceBlock is how many numbers are reserved at once.
const sequenceBlock = 1000

// Sequence hands out numbers of a sequence of the database, as keys of new instances
// (txn.Builder.KeyFrom). It reserves a thousand at once and takes more when half of them are gone, so
// that instances can be created without the database. What is left when the process ends is never
// used, as with any sequence. Safe for concurrent use.
type Sequence struct {
	name string
	pool *pgxpool.Pool
	wg   sync.WaitGroup

	mu   sync.Mutex
	free []int64
	// filling is closed when more numbers were asked for; nil: nobody does.
	filling chan struct{}
	failure error
}

// OpenSequence returns what hands out numbers of a sequence, whose name is as in SQL. It reserves the
// first ones in the background.
func OpenSequence(dsn, name string) (*Sequence, error) {
	cfg, err := parse(dsn)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "postgres: sequence %s: %w", name, err)
	}
	cfg.MaxConns, cfg.MinConns, cfg.MinIdleConns, cfg.ConnConfig.ConnectTimeout = 1, 0, 0, 5*time.Second
	pool, err := pgxpool.NewWithConfig(context.Background(), cfg)
	if err != nil {
		return nil, fmt.Errorf("postgres: sequence %s: %w", name, err)
	}
	s := &Sequence{name: name, pool: pool}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fill()
	return s, nil
}

// Next implements txn.Keys. It waits only if all reserved numbers are gone, and fails with
// errcode.Unavailable while the database is away then.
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
			return "", txn.Errorf(errcode.DeadlineExceeded, "the next numbers of the sequence did not come in time: %w", ctx.Err())
		}
		s.mu.Lock()
		failure := s.failure
		s.mu.Unlock()
		if failure != nil {
			return "", txn.Errorf(errcode.Unavailable, "there are no more numbers of the sequence: %w", failure)
		}
	}
}

// fill reserves numbers in the background. The caller has the lock.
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
			s.failure = fmt.Errorf("postgres: sequence %s: %w", s.name, describe(err))
		}
		s.free = append(s.free, more...)
		close(filling)
	})
}

// Close ends the connection.
func (s *Sequence) Close() {
	s.pool.Close()
	s.wg.Wait()
}

package processor

import (
	"context"
	"slices"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
)

// maxMissQueries limits the queries that direct reads have in flight for one Concern.
const maxMissQueries = 2

// missLoader lets the direct reads of uncached instances share their queries. A lone read is sent at once, and those that
// arrive while the Concern has no room for a query share the next one. The zero value is ready for concurrent use.
//
// A read never joins a query that has begun, which may have read the row before a write that the reader has seen. See
// docs/design/reads.md#direct-reads.
type missLoader struct {
	// mu guards the map, its values, and the fields keys and readers of each missBatch.
	mu        sync.Mutex
	byConcern map[string]*missQueue
}

type missQueue struct {
	// running is a semaphore for the queries in flight.
	running chan struct{}
	// open is the latest batch if that has not begun, or nil.
	open *missBatch
}

// missBatch is one query. Its last reader cancels it, and waits for its goroutine.
type missBatch struct {
	keys    []string
	readers int
	cancel  context.CancelFunc
	// done is closed once rows is set, or the batch has been canceled.
	done chan struct{}
	rows engine.Rows
}

// missQuery reads the rows with the given keys, which are sorted and distinct.
type missQuery func(ctx context.Context, keys []string) engine.Rows

// load returns the result of a query that begins after the call, and includes the keys. ok is false if ctx ends first.
func (l *missLoader) load(ctx context.Context, concern string, keys []string, query missQuery) (_ engine.Rows, ok bool) {
	q, b := l.join(concern, keys, query)
	defer l.leave(q, b)
	select {
	case <-b.done:
		return b.rows, true
	case <-ctx.Done():
		return engine.Rows{}, false
	}
}

func (l *missLoader) join(concern string, keys []string, query missQuery) (*missQueue, *missBatch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byConcern == nil {
		l.byConcern = map[string]*missQueue{}
	}
	q := l.byConcern[concern]
	if q == nil {
		q = &missQueue{running: make(chan struct{}, maxMissQueries)}
		l.byConcern[concern] = q
	}
	b := q.open
	if b == nil || len(b.keys)+len(keys) > MaxReadKeys {
		ctx, cancel := context.WithCancel(context.Background()) // it must outlast the reader that has opened it
		b = &missBatch{cancel: cancel, done: make(chan struct{})}
		q.open = b
		go l.run(ctx, q, b, query)
	}
	b.keys = append(b.keys, keys...)
	b.readers++
	return q, b
}

func (l *missLoader) leave(q *missQueue, b *missBatch) {
	l.mu.Lock()
	b.readers--
	isLast := b.readers == 0
	if isLast && q.open == b {
		q.open = nil
	}
	l.mu.Unlock()
	if isLast {
		b.cancel()
		<-b.done
	}
}

func (l *missLoader) run(ctx context.Context, q *missQueue, b *missBatch, query missQuery) {
	defer close(b.done)
	select {
	case q.running <- struct{}{}:
		defer func() { <-q.running }()
	case <-ctx.Done():
		return
	}
	l.mu.Lock()
	if q.open == b {
		q.open = nil
	}
	l.mu.Unlock()
	slices.Sort(b.keys)
	b.rows = query(ctx, slices.Compact(b.keys))
}

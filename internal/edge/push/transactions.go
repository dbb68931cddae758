package push

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// startBack is how far behind now the log is read when somebody comes, so that
	// what was submitted just before is remembered.
	startBack = 10 * time.Second
	// linger is how long it is read on when nobody is there any more.
	linger = 30 * time.Second
	// skew is how far the clocks of edges and processors may be apart.
	skew = time.Minute
	// lookTimeout bounds a question to the brokers.
	lookTimeout = 15 * time.Second
	// recalls is how many watches may read the log for themselves at once, and how many
	// subscriptions.
	recalls = 4
	// recallTimeout is how long one watch may do so.
	recallTimeout = 30 * time.Second
	// catchUpTimeout is how long one subscription may, and wait for its turn: it is told
	// what is now without the log.
	catchUpTimeout = 10 * time.Second
	// watcherRecords is how many records may wait for a watch.
	watcherRecords = 10_000
)

// transactions tells watchers of the records of their transactions.
type transactions struct {
	*feed
	kept    time.Duration // outcomes are
	recalls chan struct{}
	// starting is held by whoever makes that the log is read.
	starting sync.Mutex

	// What follows is guarded by the feed's mutex.
	responses map[Partition]bool
	memory    memory
	watchers  map[txn.ID]map[*watcher]bool
	users     int
	idle      *time.Timer
}

// watcher is what waits for one watch to take it.
type watcher struct {
	queue    []*remembered
	overflow bool
	wake     chan struct{}
}

func newTransactions(log Log, kept time.Duration, logger *slog.Logger) *transactions {
	h := &transactions{
		feed: newFeed(log, logger), kept: kept, recalls: make(chan struct{}, recalls),
		memory: newMemory(), watchers: map[txn.ID]map[*watcher]bool{},
	}
	h.take, h.moved = h.record, h.refresh
	return h
}

// start makes sure that the log is read. The caller is a user until done.
func (h *transactions) start(ctx context.Context) error {
	h.starting.Lock()
	defer h.starting.Unlock()
	h.mu.Lock()
	h.users++
	if h.idle != nil {
		h.idle.Stop()
	}
	reading := len(h.next) > 0
	h.mu.Unlock()
	if reading {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	process, responses := h.log.Transactions()
	next, err := h.log.Since(ctx, append(append([]Partition(nil), process...), responses...), time.Now().Add(-startBack))
	if err != nil {
		h.done()
		return away(err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next, h.memory = next, newMemory()
	h.known(responses)
	h.kick()
	return nil
}

func (h *transactions) known(responses []Partition) {
	h.responses = map[Partition]bool{}
	for _, p := range responses {
		h.responses[p] = true
	}
}

// done ends a use. The log is read on for a while.
func (h *transactions) done() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.users--; h.users > 0 {
		return
	}
	if h.idle != nil {
		h.idle.Stop()
	}
	h.idle = time.AfterFunc(linger, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.users == 0 {
			h.next, h.memory = map[Partition]int64{}, newMemory()
			h.kick()
		}
	})
}

// end stops everything.
func (h *transactions) end() {
	h.mu.Lock()
	if h.idle != nil {
		h.idle.Stop()
	}
	h.mu.Unlock()
	h.close()
}

// refresh follows the partitions that there are now. mu is held.
func (h *transactions) refresh() {
	process, responses := h.log.Transactions()
	next := map[Partition]int64{}
	for _, p := range append(append([]Partition(nil), process...), responses...) {
		next[p] = h.next[p] // of a new one, from its beginning
	}
	h.next = next
	h.known(responses)
}

// record takes note of a record. mu is held.
func (h *transactions) record(r Record) {
	e := &remembered{Record: r, response: h.responses[r.Partition]}
	if e.response {
		id, err := protocol.IDFromBytes(r.Key)
		if err != nil {
			return
		}
		e.id = id
	} else {
		id, ok := visitID(r.Value)
		if !ok {
			return
		}
		e.id = id
	}
	h.memory.add(e)
	for w := range h.watchers[e.id] {
		w.put(e)
	}
}

// put never waits. The feed's mutex is held.
func (w *watcher) put(r *remembered) {
	if w.overflow = w.overflow || len(w.queue) >= watcherRecords; w.overflow {
		w.queue = nil
	} else {
		w.queue = append(w.queue, r)
	}
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// join makes a watcher, and returns what is remembered of the transaction.
func (h *transactions) join(id txn.ID) (*watcher, []*remembered) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := &watcher{wake: make(chan struct{}, 1)}
	if h.watchers[id] == nil {
		h.watchers[id] = map[*watcher]bool{}
	}
	h.watchers[id][w] = true
	return w, append([]*remembered(nil), h.memory.byID[id]...)
}

func (h *transactions) leave(id txn.ID, w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.watchers[id], w); len(h.watchers[id]) == 0 {
		delete(h.watchers, id)
	}
}

// wait returns what has come, at least one record.
func (h *transactions) wait(ctx context.Context, w *watcher) ([]*remembered, error) {
	for {
		h.mu.Lock()
		queue, overflow := w.queue, w.overflow
		w.queue = nil
		h.mu.Unlock()
		switch {
		case overflow:
			return nil, tooSlow()
		case len(queue) > 0:
			return queue, nil
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// errEnough ends a read that has found what it looked for.
var errEnough = errors.New("enough")

// recall reads what the log has of a transaction. Of one that has ended it is the
// first record and the last.
func (h *transactions) recall(ctx context.Context, id txn.ID) (out []*entry, err error) {
	select {
	case h.recalls <- struct{}{}:
		defer func() { <-h.recalls }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, recallTimeout, refusal(codes.OutOfRange, ReasonPositionExpired,
		"the log has more since the transaction than is read for one watch; the status of the transaction tells how it ended"))
	defer cancel()
	process, responses := h.log.Transactions()
	at := id.Time().Add(-skew)
	var answers []*entry
	ended := false
	err = h.from(ctx, responses, at, func(r Record) error {
		if string(r.Key) != string(id[:]) {
			return nil
		}
		if e := decode(r, true); e != nil {
			answers = append(answers, e)
			if ended = e.last(); ended {
				return errEnough
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	err = h.from(ctx, process, at, func(r Record) error {
		if of, ok := visitID(r.Value); !ok || of != id {
			return nil
		}
		if e := decode(r, false); e != nil && (!ended || e.first()) {
			out = append(out, e)
			if ended {
				return errEnough
			}
		}
		return nil
	})
	return append(out, answers...), err
}

// from gives fn what was written from a time on, up to now.
func (h *transactions) from(ctx context.Context, list []Partition, at time.Time, fn func(Record) error) error {
	look, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	from, err := h.log.Since(look, list, at)
	if err != nil {
		return away(err)
	}
	_, ends, err := h.log.Bounds(look, list)
	if err != nil {
		return away(err)
	}
	err = h.log.Read(ctx, from, ends, func(batch []Record) error {
		for _, r := range batch {
			if r.Offset >= ends[r.Partition] {
				continue
			}
			if err := fn(r); err != nil {
				return err
			}
		}
		return nil
	})
	switch {
	case errors.Is(err, errEnough):
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return away(err)
	}
	return nil
}

func away(err error) error { return txn.Errorf(errcode.Unavailable, "the log cannot be read: %w", err) }

func tooSlow() error {
	return refusal(codes.ResourceExhausted, "SLOW_READER", "the client takes less than there is to tell; go on from the position of the last event")
}

package push

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// startBack is how far in the past the feed starts reading, so that it sees transactions
	// submitted just before the first watch.
	startBack = 10 * time.Second
	// linger is the time for which the feed keeps reading after the last watch has ended.
	linger = 30 * time.Second
	// lookupTimeout bounds an offset lookup or a read of an instance.
	lookupTimeout = 15 * time.Second
	// scanSlots limits concurrent scans of the log, separately for watches and subscriptions.
	scanSlots = 4
	// scanTimeout bounds a watch's scan of the log.
	scanTimeout = 30 * time.Second
	// catchUpTimeout bounds a subscription's scan of the log, including the wait for a slot. It can
	// be short because the client can resubscribe from the current state.
	catchUpTimeout = 10 * time.Second
	// watcherRecords is the maximum number of records queued for a watch.
	watcherRecords = 10_000
)

// transactions delivers the log records of transactions to their watchers.
type transactions struct {
	*feed
	retention time.Duration // retention time of responses
	scanSlots chan struct{}
	// starting is held while the log reader starts.
	starting sync.Mutex

	// The feed's mutex guards the remaining fields.
	layout   *txnlog.Layout
	memory   memory
	watchers map[txn.ID]map[*watcher]bool
	users    int
	idle     *time.Timer
}

// watcher queues the undelivered records of one watch.
type watcher struct {
	queue    []*cachedRecord
	overflow bool
	wake     chan struct{}
}

func newTransactions(log Log, retention time.Duration, logger *slog.Logger) *transactions {
	h := &transactions{
		feed: newFeed(log, logger), retention: retention, scanSlots: make(chan struct{}, scanSlots),
		memory: newMemory(), watchers: map[txn.ID]map[*watcher]bool{},
	}
	h.take, h.moved = h.handle, h.refresh
	return h
}

// start registers the caller as a user of the feed, and starts the feed if it is not running. If
// start succeeds, the caller must call h.done afterwards.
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
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	layout := h.log.Layout()
	next, err := h.log.Since(ctx, layout.Partitions(txnlog.KindProcess, txnlog.KindResponse), time.Now().Add(-startBack))
	if err != nil {
		h.done()
		return unavailable(err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.layout, h.next, h.memory = layout, next, newMemory()
	h.kick()
	return nil
}

// done unregisters a user of the feed. The feed stops once it has been unused for the linger
// period.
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
			h.next, h.memory = txnlog.Offsets{}, newMemory()
			h.kick()
		}
	})
}

// end stops the idle timer and the feed.
func (h *transactions) end() {
	h.mu.Lock()
	if h.idle != nil {
		h.idle.Stop()
	}
	h.mu.Unlock()
	h.close()
}

// refresh updates the feed to the current set of partitions. mu must be held.
func (h *transactions) refresh() {
	layout, next := h.log.Layout(), txnlog.Offsets{}
	for _, tp := range layout.Partitions(txnlog.KindProcess, txnlog.KindResponse) {
		next[tp] = h.next[tp] // a new partition starts at offset 0
	}
	h.layout, h.next = layout, next
}

// handle caches a visit or a response, and queues it for the watchers of its transaction. It does
// not decode the record, because most transactions are not being watched. mu must be held.
func (h *transactions) handle(r *record.Record) {
	kind := h.layout.Topic(r.Topic).Kind
	id := txnlog.PeekID(kind, r)
	if id == (txn.ID{}) {
		return
	}
	e := &cachedRecord{Record: *r, id: id, kind: kind}
	h.memory.add(e)
	for w := range h.watchers[e.id] {
		w.put(e)
	}
}

// put queues r without blocking, or marks the watcher as overflowed. The feed's mutex must be held.
func (w *watcher) put(r *cachedRecord) {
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

// join registers a watcher and returns the transaction's cached records.
func (h *transactions) join(id txn.ID) (*watcher, []*cachedRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := &watcher{wake: make(chan struct{}, 1)}
	if h.watchers[id] == nil {
		h.watchers[id] = map[*watcher]bool{}
	}
	h.watchers[id][w] = true
	return w, append([]*cachedRecord(nil), h.memory.byID[id]...)
}

func (h *transactions) leave(id txn.ID, w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.watchers[id], w); len(h.watchers[id]) == 0 {
		delete(h.watchers, id)
	}
}

// wait blocks until w has at least one record, and returns all queued records.
func (h *transactions) wait(ctx context.Context, w *watcher, beat live.Heartbeat) ([]*cachedRecord, error) {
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
		case <-beat.Due:
			if err := beat.Send(); err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// scan scans the log for a transaction's records. For a finished transaction it returns only the
// first record and the responses.
func (h *transactions) scan(ctx context.Context, id txn.ID) ([]*txnlog.Entry, error) {
	select {
	case h.scanSlots <- struct{}{}:
		defer func() { <-h.scanSlots }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, scanTimeout, reasonError(codes.OutOfRange, ReasonPositionExpired,
		"timed out searching the log for the transaction; request its status to get the outcome"))
	defer cancel()
	reader := txnlog.Reader{Log: h.log}
	var visits, responses []*txnlog.Entry
	var outcome txnlog.Outcome
	err := reader.Entries(ctx, id, txnlog.KindResponse, func(e *txnlog.Entry) error {
		responses = append(responses, e)
		if outcome.Add(e.Response, e.Time); outcome.Rank().Final() {
			return txnlog.ErrStop
		}
		return nil
	})
	if err == nil {
		err = reader.Entries(ctx, id, txnlog.KindProcess, func(e *txnlog.Entry) error {
			switch {
			case !outcome.Rank().Final():
				visits = append(visits, e)
			case e.First():
				visits = append(visits, e)
				return txnlog.ErrStop
			}
			return nil
		})
	}
	switch {
	case err == nil:
		return append(visits, responses...), nil
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	}
	return nil, unavailable(err)
}

func unavailable(err error) error {
	return txn.Errorf(errcode.Unavailable, "cannot read the log: %w", err)
}

func tooSlow() error {
	return reasonError(codes.ResourceExhausted, "SLOW_READER", "the client is reading events too slowly; resume from the position of the last event")
}

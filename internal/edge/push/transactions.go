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
	// startBack is how far in the past the feed starts reading, so that it sees transactions
	// submitted just before the first watch.
	startBack = 10 * time.Second
	// linger is the time for which the feed keeps reading after the last watch has ended.
	linger = 30 * time.Second
	// skew is the maximum tolerated clock skew between edges and processors.
	skew = time.Minute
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
	responses map[Partition]bool
	memory    memory
	watchers  map[txn.ID]map[*watcher]bool
	users     int
	idle      *time.Timer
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
	h.take, h.moved = h.record, h.refresh
	return h
}

// start registers a user and starts the feed if necessary. If it succeeds, the caller must call
// done.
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
	process, responses := h.log.Transactions()
	next, err := h.log.Since(ctx, append(append([]Partition(nil), process...), responses...), time.Now().Add(-startBack))
	if err != nil {
		h.done()
		return unavailable(err)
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

// done unregisters a user. The feed stops once it has had no users for linger.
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
	process, responses := h.log.Transactions()
	next := map[Partition]int64{}
	for _, p := range append(append([]Partition(nil), process...), responses...) {
		next[p] = h.next[p] // a new partition starts at offset 0
	}
	h.next = next
	h.known(responses)
}

// record caches r and queues it for the watchers of its transaction. mu must be held.
func (h *transactions) record(r Record) {
	e := &cachedRecord{Record: r, response: h.responses[r.Partition]}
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
func (h *transactions) wait(ctx context.Context, w *watcher) ([]*cachedRecord, error) {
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

// errEnough stops a scan that has found its record.
var errEnough = errors.New("enough")

// scan scans the log for a transaction's records. For a finished transaction it returns only the
// first record and the responses.
func (h *transactions) scan(ctx context.Context, id txn.ID) (out []*entry, err error) {
	select {
	case h.scanSlots <- struct{}{}:
		defer func() { <-h.scanSlots }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, scanTimeout, reasonError(codes.OutOfRange, ReasonPositionExpired,
		"timed out searching the log for the transaction; request its status to get the outcome"))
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

// from calls fn for each record written between at and the current end of the partitions.
func (h *transactions) from(ctx context.Context, list []Partition, at time.Time, fn func(Record) error) error {
	look, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	from, err := h.log.Since(look, list, at)
	if err != nil {
		return unavailable(err)
	}
	_, ends, err := h.log.Bounds(look, list)
	if err != nil {
		return unavailable(err)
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
		return unavailable(err)
	}
	return nil
}

func unavailable(err error) error {
	return txn.Errorf(errcode.Unavailable, "cannot read the log: %w", err)
}

func tooSlow() error {
	return reasonError(codes.ResourceExhausted, "SLOW_READER", "the client is reading events too slowly; resume from the position of the last event")
}

package live

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// admitTimeout bounds the time for which a list waits for its turn to be loaded.
	admitTimeout = 30 * time.Second
	// linger is the time for which a tracker keeps running after its last list has ended.
	linger = 30 * time.Second
)

// Database is the primary database. Its methods must be safe for concurrent use.
type Database interface {
	// Position returns the position of the database.
	Position(ctx context.Context) (storage.Position, error)
	// Selection parses the filter of a live list.
	Selection(concern, filter string) (pgtype.Selection, error)
	// ListAll calls each for a superset of the instances that match a filter and that the caller may see. It reads
	// one state of the database, and returns the cut number and the Concern's applied offsets in that state.
	ListAll(ctx context.Context, concern, filter string, rules *access.Rules, caller txn.Caller, each func(key string, instance *rkcyv1.Instance) error) (storage.Position, error)
}

// Heartbeat keeps a quiet stream alive. While the stream's goroutine waits for changes, it calls Send each time that
// Due fires. The zero value sends nothing.
type Heartbeat struct {
	Due  <-chan time.Time
	Send func() error
}

// Config configures a Hub.
type Config struct {
	Database Database
	// Storage returns the current settings and storage topic of a Concern.
	Storage func(concern string) (*rkcyv1.ConcernConfig, string, error)
	// Rules decides what end users see.
	Rules *access.Rules
	// TailBytes limits the memory, per Concern, for changes that the database lacks. Default 64 MiB.
	TailBytes int
	Logger    *slog.Logger
}

// Hub serves the live lists of one edge. Its methods are safe for concurrent use.
type Hub struct {
	cfg   Config
	feeds *changefeed.Set
	// running waits for the goroutines of all trackers.
	running sync.WaitGroup

	// mu guards the fields below, and the fields users and lastUsed of each tracker.
	mu       sync.Mutex
	trackers map[string]*tracker // by Concern
	closed   bool
}

// New returns a Hub, which uses the feeds only on demand. The caller must call Close.
func New(cfg Config, feeds *changefeed.Set) *Hub {
	if cfg.TailBytes == 0 {
		cfg.TailBytes = 64 << 20
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Hub{cfg: cfg, feeds: feeds, trackers: map[string]*tracker{}}
}

// Close ends all lists, and releases their feeds.
func (h *Hub) Close() {
	h.mu.Lock()
	h.closed = true
	for _, t := range h.trackers {
		t.end(errStopping())
	}
	h.mu.Unlock()
	h.running.Wait()
}

// Subscribe passes the events of a live list to send, as the caller in ctx may see them. It returns only when ctx is
// done or the list fails. It clears in.After.
func (h *Hub) Subscribe(ctx context.Context, in *edgev1.SubscribeListRequest, beat Heartbeat, send func(*edgev1.ListEvent) error) error {
	caller := access.CallerFrom(ctx)
	if err := h.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return err
	}
	selection, err := h.cfg.Database.Selection(in.GetConcern(), in.GetFilter())
	if err != nil {
		return err
	}
	l := newList(in.GetFilter(), selection, h.cfg.Rules.Concern(in.GetConcern()), caller)
	err = h.stream(ctx, in, l, beat, send)
	if _, ours := errors.AsType[*txn.Error](err); !ours || !caller.EndUser {
		return err
	}
	public, withheld := access.ReadError(in.GetConcern(), err)
	if withheld && public.Code != errcode.Unavailable {
		h.cfg.Logger.Warn("a live list has failed", "concern", in.GetConcern(), "error", err)
	}
	return public
}

// stream loads a list, and sends its events until it fails.
func (h *Hub) stream(ctx context.Context, in *edgev1.SubscribeListRequest, l *list, beat Heartbeat, send func(*edgev1.ListEvent) error) error {
	t, err := h.acquire(in.GetConcern(), l.selection)
	if err != nil {
		return err
	}
	defer h.release(t)
	defer t.leave(l)
	after := takePositions(in)
	updates, err := t.open(ctx, l)
	if err != nil {
		return err
	}
	v := view{concern: in.GetConcern(), rules: h.cfg.Rules, caller: l.caller, send: send}
	if err := v.start(after, updates); err != nil {
		return err
	}
	for {
		updates, pause, err := t.next(ctx, l, beat)
		if err != nil {
			return err
		}
		if err := v.apply(updates, edgev1.ListEvent_ADDED); err != nil {
			return err
		}
		if pause > 0 {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	}
}

// takePositions removes the positions from a request, which lives as long as its stream, and can take ten times its
// encoded size. It returns nil if there are more positions than a list can have rows.
func takePositions(in *edgev1.SubscribeListRequest) map[string]string {
	after := in.GetAfter()
	if in.After = nil; len(after) > maxRows {
		return nil
	}
	return after
}

// acquire returns the tracker of a Concern, and starts one if none is running. The caller must call release.
func (h *Hub) acquire(concern string, selection pgtype.Selection) (*tracker, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, errStopping()
	}
	t := h.trackers[concern]
	if t == nil || t.ctx.Err() != nil {
		c, topic, err := h.cfg.Storage(concern)
		if err != nil {
			return nil, err
		}
		t = newTracker(h, c, topic, selection.New)
		h.trackers[concern] = t
		h.running.Go(func() {
			t.end(t.run())
			h.forget(t)
			if err := context.Cause(t.ctx); !errors.Is(err, context.Canceled) {
				h.cfg.Logger.Warn("the live lists of a Concern have ended, and their clients must resume", "concern", concern, "error", err)
			}
		})
	}
	t.users++
	return t, nil
}

func (h *Hub) release(t *tracker) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t.users--
	t.lastUsed = time.Now()
}

// endIfIdle ends a tracker that has had no list for the duration of linger.
func (h *Hub) endIfIdle(t *tracker) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t.users == 0 && time.Since(t.lastUsed) > linger {
		t.end(nil)
	}
}

// forget frees a tracker that has ended.
func (h *Hub) forget(t *tracker) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if name := t.concern.GetName(); h.trackers[name] == t {
		delete(h.trackers, name)
	}
}

func errStopping() error {
	return txn.Errorf(errcode.Unavailable, "the edge is stopping; resume at another edge: %w", context.Canceled)
}

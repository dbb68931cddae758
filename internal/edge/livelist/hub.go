package livelist

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// admitTimeout bounds the time for which a list waits to be loaded.
	admitTimeout = 30 * time.Second
	// linger is the time for which a tracker keeps running after its last list has ended.
	linger = 30 * time.Second
)

// Database is the primary database. Its methods must be safe for concurrent use.
type Database interface {
	// Position returns the position of the database.
	Position(ctx context.Context) (storageapi.Position, error)
	// Selection parses the filter and the sort order of a live list; see pg.Target.Selection.
	Selection(concern, filter, orderBy string, rules *access.Rules, caller txn.Caller) (pgtype.Selection, error)
	// Scan reads a superset of a live list in order, from one state of the database; see pg.Target.Scan.
	Scan(ctx context.Context, s pgtype.Selection, pageSize int, rules *access.Rules, caller txn.Caller,
		each func(key string, instance *rkcyv1.Instance, rejected bool) bool) (storageapi.Position, error)
}

// Client is the receiver of a live list. See stream.Stream for its methods.
type Client interface {
	Send(event any) error
	Start(stale func() bool)
}

// Config configures a Hub.
type Config struct {
	Database Database
	// Storage returns the current settings and storage topic of a Concern.
	Storage func(concern string) (*rkcyv1.ConcernConfig, string, error)
	// Positions tells how far a linearizable list must have come.
	Positions changefeed.Positions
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

// Subscribe passes the events of a live list to a client, as the caller in ctx may see them. Each is a *dispatch.Prepared.
// It returns only when ctx is done or the list fails. It clears in.After.
func (h *Hub) Subscribe(ctx context.Context, in *edgev1.SubscribeListRequest, out Client) error {
	caller := access.CallerFrom(ctx)
	if err := h.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return err
	}
	if n := in.GetLimit(); n > maxLimit {
		return txn.Errorf(errcode.InvalidArgument, "limit: %d exceeds the maximum of %d", n, maxLimit).With(errdetail.Field, "limit")
	}
	if n := len(in.GetAfter()); n > maxLimit {
		return txn.Errorf(errcode.InvalidArgument, "after: it has %d positions, but a list has at most %d rows",
			n, maxLimit).With(errdetail.Field, "after")
	}
	err := h.follow(ctx, in, caller, out)
	if _, ours := errors.AsType[*txn.Error](err); !ours || !caller.EndUser {
		return err
	}
	public, withheld := access.ReadError(in.GetConcern(), err)
	if withheld && public.Code != errcode.Unavailable {
		h.cfg.Logger.Warn("a live list has failed", "concern", in.GetConcern(), "error", err)
	}
	return public
}

// follow sends the updates of a list until it fails. A subscriber that falls behind skips to the latest state.
func (h *Hub) follow(ctx context.Context, in *edgev1.SubscribeListRequest, caller txn.Caller, out Client) error {
	concern, rules := in.GetConcern(), h.cfg.Rules
	began := time.Now()
	selection, err := h.cfg.Database.Selection(concern, in.GetFilter(), in.GetOrderBy(), rules, caller)
	budget.From(ctx).ChargeSince(began)
	if err != nil {
		return err
	}
	t, err := h.acquire(concern, selection)
	if err != nil {
		return err
	}
	defer h.release(t)
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	if in.GetLinearizable() {
		if err := t.awaitAcknowledged(ctx); err != nil {
			return err
		}
	}
	sub := &subscriber{account: budget.From(ctx), memory: admission.EmptyFrom(ctx), end: end}
	w, s, err := t.open(ctx, sub, newWindow(selection, int(in.GetLimit()), rules, caller))
	if err != nil {
		return err
	}
	defer t.leave(w, sub)
	v := viewer{concern: concern, rules: rules, caller: caller, window: w, turn: sub.account.NewTurn(), logger: h.cfg.Logger}
	update, err := v.resume(ctx, in.GetAfter(), s)
	if err != nil {
		return err
	}
	in.After = nil // the request lives as long as its stream, and the positions take ten times their encoded size
	for first := true; s.err == nil; first = false {
		if err := v.send(ctx, update, s, out.Send); err != nil {
			return err
		}
		if first {
			out.Start(func() bool { return t.isStale(w) })
		}
		update = nil
		select {
		case <-s.replaced:
			time.Sleep(w.pace.Reserve().Delay()) // at most one interval for each other subscriber
			next := w.state.Load()
			if !slices.Equal(next.rows, s.rows) {
				update = next.since(s)
			}
			s = next
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return s.err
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
			t.close()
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

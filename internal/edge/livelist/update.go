package livelist

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// positionBytes is the length of the hash in a position.
	positionBytes = 12
	// partBytes is the size of the rows above which an update continues in another event. Clients take 10 s without a
	// whole event for a dead connection, so on a slow network, a list with larger events would never load.
	partBytes = 32 << 10
	// rowBytes estimates what an event has for a row besides its key and its instance.
	rowBytes = 100
)

// state is the list of a window at one cut. It is safe for concurrent use.
type state struct {
	// number counts the states of a window. State 0 has no rows, and precedes the first load.
	number uint64
	rows   []*row
	// err is set if the window has ended.
	err error
	// replaced is closed when there is a later state.
	replaced chan struct{}

	mu sync.Mutex
	// updates caches the results of since, by the number of the earlier state.
	updates map[uint64][]*part
}

// part is one event of an update. All subscribers that go from one state to another share the parts of that update.
type part struct {
	removed []string
	rows    []placed
	more    bool

	mu sync.Mutex
	// event is the part as the window's audience sees it. It is weak so that a quiet window retains no encoded rows.
	event weak.Pointer[dispatch.Prepared]
}

// placed is a row with its index in a state.
type placed struct {
	*row
	index uint32
}

// since returns the update from an earlier state to s.
func (s *state) since(earlier *state) []*part {
	s.mu.Lock()
	defer s.mu.Unlock()
	if parts := s.updates[earlier.number]; parts != nil {
		return parts
	}
	had := make(map[string]*row, len(earlier.rows))
	for _, r := range earlier.rows {
		had[r.key] = r
	}
	if s.updates == nil {
		s.updates = map[uint64][]*part{}
	}
	s.updates[earlier.number] = diff(had, s.rows, func(old, r *row) bool { return old == r })
	return s.updates[earlier.number]
}

// diff returns the update that leads to the given rows. It has at least one part. had describes the earlier rows by
// key, and is consumed. same reports whether a row is unchanged.
func diff[T any](had map[string]T, rows []*row, same func(T, *row) bool) []*part {
	parts, size := []*part{{}}, 0
	for i, r := range rows {
		old, known := had[r.key]
		delete(had, r.key)
		if known && same(old, r) {
			continue
		}
		last := parts[len(parts)-1]
		// The exact size would let a subscriber measure hidden fields by where the events end.
		added := rowBytes + len(r.key) + admission.Coarse(r.size)
		if size > 0 && size+added > partBytes {
			last.more, last, size = true, &part{}, 0
			parts = append(parts, last)
		}
		last.rows, size = append(last.rows, placed{r, uint32(i)}), size+added // a list has at most maxLimit rows
	}
	parts[0].removed = slices.Sorted(maps.Keys(had))
	return parts
}

// viewer turns the states of a window into events for one subscriber.
type viewer struct {
	concern string
	rules   *access.Rules
	caller  txn.Caller
	window  *window
	// turn pays for masking and encoding.
	turn   *budget.Turn
	logger *slog.Logger
}

// resume returns the update for a client that has the rows with the given positions.
func (v viewer) resume(ctx context.Context, after map[string]string, s *state) ([]*part, error) {
	if len(after) == 0 {
		return s.since(&state{}), nil
	}
	if err := v.turn.BeginUpdate(ctx); err != nil { // it masks every row, and may then send none
		return nil, err
	}
	defer v.turn.End()
	return diff(after, s.rows, func(position string, r *row) bool {
		described, err := v.describe(placed{row: r})
		return err == nil && described.GetPosition() == position // encode reports the error
	}), nil
}

// send sends the events of an update that leads to s.
func (v viewer) send(ctx context.Context, update []*part, s *state, send func(any) error) error {
	for _, p := range update {
		e, err := v.event(ctx, p, s)
		if err != nil {
			return err
		}
		if err := send(e); err != nil {
			return err
		}
	}
	return nil
}

// event returns the event of a part. It is shared, unless the caller sees more of its rows than the audience does.
func (v viewer) event(ctx context.Context, p *part, s *state) (*dispatch.Prepared, error) {
	w := v.window
	personal := v.caller.EndUser && v.caller != w.audience && w.rule.HasPrivate() &&
		slices.ContainsFunc(p.rows, func(r placed) bool { return w.rule.Level(v.caller, r.message) == access.Full })
	if e := p.shared(); e != nil && !personal {
		return e, nil
	}
	// The first state comes from a load, which has had its turn. It must be delivered even if that has overdrawn the budget.
	if personal || s.number > 1 {
		if err := v.turn.BeginUpdate(ctx); err != nil {
			return nil, err
		}
		defer v.turn.End()
	}
	if personal {
		return v.encode(ctx, p)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.event.Value(); e != nil { // another subscriber has made it meanwhile
		return e, nil
	}
	v.caller = w.audience
	e, err := v.encode(ctx, p)
	p.event = weak.Make(e)
	return e, err
}

// shared returns the event that the audience sees, or nil if it has to be made.
func (p *part) shared() *dispatch.Prepared {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.event.Value()
}

func (v viewer) encode(ctx context.Context, p *part) (*dispatch.Prepared, error) {
	e := &edgev1.ListEvent{Removed: p.removed, More: p.more}
	for _, r := range p.rows {
		described, err := v.describe(r)
		if err != nil {
			return nil, err
		}
		e.Rows = append(e.Rows, described)
	}
	prepared := dispatch.Prepare(e)
	prepared.EncodeFor(ctx, v.logger)
	return prepared, nil
}

// describe returns a row as the caller sees it. Its position depends only on that, so it reveals no hidden field.
func (v viewer) describe(r placed) (*edgev1.ListRow, error) {
	value, _, err := access.View{Rules: v.rules, Caller: v.caller}.Decoded(v.concern, r.message) // the window has checked the level
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(append(binary.AppendUvarint(nil, r.version), value...))
	return &edgev1.ListRow{
		Key: r.key, Index: r.index, Position: base64.RawURLEncoding.EncodeToString(sum[:positionBytes]), Version: r.version,
		Instance: logreader.Typed(proto.MessageName(r.message), value),
	}, nil
}

// Package changehandler gives the committed changes of a Concern to a function: every one, in the
// order of its instance, until the function has dealt with it. It knows storage topics and
// nothing of the rest of the platform.
//
//	w, err := changehandler.New(changehandler.Config{Log: log, Group: group, Topic: topic, Do: send})
//	err = w.Run(ctx)
package changehandler

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Worker. All fields but All are needed.
type Config struct {
	Log kafka.Config
	// Group is the consumer group, which has the position, and Topic a storage topic.
	Group, Topic string
	// Concern is for people.
	Concern string
	// Primary is the group of those who write the primary database: it tells how the changes
	// are numbered where a new consumer begins.
	Primary string
	// Since is when the consumer was made, which gets the changes after that; with All, it gets
	// those before, too.
	Since time.Time
	All   bool
	// Do deals with a change. It is called concurrently for different instances, again after
	// an error, and perhaps again after a success.
	Do func(context.Context, *rkcyv1.Change) error
	// Skip reports whether an operator wants a change that fails to be passed over, by its ID.
	Skip           func(id string) bool
	SessionTimeout time.Duration
	Logger         *slog.Logger
	// Guard refuses offsets of Group that were lost or reset.
	Guard *registry.OffsetGuard
}

const (
	// callsMost is how many calls of Do run at once in a process.
	callsMost = 16
	// callTimeout bounds each.
	callTimeout = 30 * time.Second
	// openMost and openBytes bound the changes of a partition that are not dealt with; then it
	// waits. They have to fit into the note of a position.
	openMost, openBytes = 400, 16 << 20
	// pollMost is how much openMost may be exceeded by.
	pollMost = 100
	// retryFirst and retryMost are pauses before a call is repeated.
	retryFirst, retryMost = 100 * time.Millisecond, time.Minute
	// tellInterval is how often positions are committed.
	tellInterval = 200 * time.Millisecond
	// stopTimeout is how long calls may go on when a partition goes to another process.
	stopTimeout = 5 * time.Second
	// askTimeout bounds questions to the brokers.
	askTimeout = 10 * time.Second
)

// Worker is a member of the group. Several share the partitions.
type Worker struct {
	cfg   Config
	group *kafka.Group
	admin *kafka.Admin
	calls chan struct{} // has room for those that may run
	parts map[record.TopicPartition]*partition
	told  time.Time
	again time.Time // when partitions that could not be started are tried again

	dealt   atomic.Uint64
	failing atomic.Pointer[string]
	oldest  atomic.Pointer[time.Time]
}

// New returns a worker. Run starts it.
func New(cfg Config) *Worker {
	return &Worker{cfg: cfg, calls: make(chan struct{}, callsMost), parts: map[record.TopicPartition]*partition{}}
}

// Status returns how many changes were dealt with, what fails, "" for nothing, and when the
// oldest change that is not dealt with came into the log. It is safe for concurrent use.
func (w *Worker) Status() (dealt uint64, failing string, oldest time.Time) {
	if f := w.failing.Load(); f != nil {
		failing = *f
	}
	if at := w.oldest.Load(); at != nil {
		oldest = *at
	}
	return w.dealt.Load(), failing, oldest
}

// Run works until ctx ends; then it waits for calls that run, but not for long. It is called once.
func (w *Worker) Run(ctx context.Context) error {
	admin, err := kafka.NewAdmin(w.cfg.Log)
	if err != nil {
		return fmt.Errorf("consumer: %w", err)
	}
	defer admin.Close()
	w.admin = admin
	w.group, err = kafka.NewGroup(w.cfg.Log, kafka.GroupConfig{Group: w.cfg.Group, Topics: []string{w.cfg.Topic}, SessionTimeout: w.cfg.SessionTimeout}, w)
	if err != nil {
		return fmt.Errorf("consumer: %w", err)
	}
	for ctx.Err() == nil {
		if err := w.turn(ctx); err != nil && ctx.Err() == nil {
			return errors.Join(fmt.Errorf("consumer: %w", err), w.group.Close())
		}
	}
	return w.group.Close()
}

// Assigned implements kafka.Listener.
func (w *Worker) Assigned(tps []record.TopicPartition) {
	w.again = time.Time{}
	for _, tp := range tps {
		w.parts[tp] = newPartition(w, tp)
	}
}

// Revoked implements kafka.Listener. What is not dealt with is left to the next owner.
func (w *Worker) Revoked(tps []record.TopicPartition, lost bool) {
	var ending []*partition
	for _, tp := range tps {
		if p := w.parts[tp]; p != nil {
			p.endNew()
			ending = append(ending, p)
		}
	}
	late := time.Now().Add(stopTimeout)
	for _, p := range ending {
		p.end(time.Until(late))
	}
	if !lost {
		w.tell(ending)
	}
	for _, tp := range tps {
		delete(w.parts, tp)
	}
}

// turn starts partitions, reads, and tells how far they are.
func (w *Worker) turn(ctx context.Context) error {
	if time.Now().After(w.again) {
		w.start(ctx)
	}
	var stop, goOn []record.TopicPartition
	for tp, p := range w.parts {
		if full := !p.started || p.full(); full != p.paused {
			if p.paused = full; full {
				stop = append(stop, tp)
			} else {
				goOn = append(goOn, tp)
			}
		}
	}
	if err := w.group.Pause(stop...); err != nil {
		return err
	}
	if err := w.group.Resume(goOn...); err != nil {
		return err
	}
	records, err := w.group.Poll(ctx, pollMost, 50*time.Millisecond)
	if err != nil {
		return err
	}
	for _, r := range records {
		if p := w.parts[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}]; p != nil && p.started {
			p.take(r)
		}
	}
	if time.Since(w.told) > tellInterval {
		w.tell(slices.Collect(maps.Values(w.parts)))
		w.report()
		w.told = time.Now()
	}
	return nil
}

// start finds out where new partitions begin.
func (w *Worker) start(ctx context.Context) {
	var fresh []record.TopicPartition
	for tp, p := range w.parts {
		if !p.started {
			fresh = append(fresh, tp)
		}
	}
	if len(fresh) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	starts, err := w.cfg.begin(ctx, w.admin, w.group, fresh)
	for tp, s := range starts {
		if failed := w.startAt(w.parts[tp], s); failed != nil {
			w.parts[tp].fault = failed.Error()
			err = errors.Join(err, failed)
		}
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		w.cfg.Logger.Error("a consumer of changes is held up; trying again", "group", w.cfg.Group, "error", err)
		w.again = time.Now().Add(time.Second)
	}
}

func (w *Worker) startAt(p *partition, s start) error {
	if s.err != nil {
		return s.err
	}
	p.begin(s.offset, s.note)
	if err := w.group.Start(p.tp, s.offset); err != nil {
		return err
	}
	p.started, p.paused, p.fault = true, false, ""
	return nil
}

// start is where a partition begins, or why it cannot.
type start struct {
	offset int64
	note   Note
	err    error
}

func (s start) position() kafka.Position {
	return kafka.Position{Offset: s.offset, Metadata: s.note.String()}
}

// locate returns the start of each partition, and commits those that the group does not have yet.
func (c Config) locate(ctx context.Context, admin *kafka.Admin, group *kafka.Group, tps []record.TopicPartition) (map[record.TopicPartition]start, error) {
	committed, err := group.Committed(ctx, tps)
	if err != nil {
		return nil, err
	}
	refusals, err := c.Guard.Check(ctx, committed)
	if err != nil {
		return nil, err
	}
	starts, first := map[record.TopicPartition]start{}, map[record.TopicPartition]kafka.Position{}
	for _, tp := range tps {
		s, at := start{err: refusals[tp]}, committed[tp]
		if s.err == nil {
			at, s.note, s.err = c.place(ctx, admin, tp, at)
			s.offset = at.Offset
		}
		if s.err == nil && !committed[tp].IsGenuine() {
			first[tp] = s.position()
		}
		starts[tp] = s
	}
	if err := group.Commit(first); err != nil {
		return nil, err
	}
	return starts, nil
}

// begin is locate for a member that is about to process the partitions.
func (c Config) begin(ctx context.Context, admin *kafka.Admin, group *kafka.Group, tps []record.TopicPartition) (map[record.TopicPartition]start, error) {
	starts, err := c.locate(ctx, admin, group, tps)
	if err != nil {
		return nil, err
	}
	var partitions []int32
	for tp, s := range starts {
		if s.err == nil {
			partitions = append(partitions, tp.Partition)
		}
	}
	if err := c.Guard.RecordStart(ctx, c.Topic, partitions); err != nil {
		return nil, err
	}
	return starts, nil
}

// place completes a committed position. It is missing for a new handler, and has no metadata if an operator set it.
func (c Config) place(ctx context.Context, admin *kafka.Admin, tp record.TopicPartition, at kafka.Position) (kafka.Position, Note, error) {
	lows, err := admin.LowWatermarks(ctx, []record.TopicPartition{tp})
	if err != nil {
		return at, Note{}, err
	}
	low, note := lows[tp], Note{}
	switch {
	case at.Metadata != "":
		note, err = ParseNote(at.Metadata)
	case at.Offset >= 0:
		at.Offset, note, err = c.numbered(ctx, admin, tp, at.Offset)
	default:
		since, err := admin.OffsetsSince(ctx, []record.TopicPartition{tp}, c.Since)
		if err != nil {
			return at, note, err
		}
		from := low
		if !c.All {
			from = max(low, since[tp])
		}
		if at.Offset, note, err = c.numbered(ctx, admin, tp, from); err != nil {
			return at, note, err
		}
	}
	if err == nil && at.Offset < low {
		err = fmt.Errorf("changes are missing: %s has dealt with %s[%d] up to offset %d, but the log begins at %d; %s",
			c.Group, tp.Topic, tp.Partition, at.Offset, low, c.Guard.Remedy())
	}
	return at, note, err
}

// numbered returns how to begin at an offset. A record may come again in the log, so the number of
// the change before has to be known.
func (c Config) numbered(ctx context.Context, admin *kafka.Admin, tp record.TopicPartition, offset int64) (int64, Note, error) {
	if offset == 0 {
		return 0, Note{}, nil
	}
	written, err := admin.GroupPositions(ctx, c.Primary, []record.TopicPartition{tp})
	if err != nil {
		return 0, Note{}, err
	}
	known := written[tp].AppliedOffset()
	if known.Next < offset { // what lies between is read and passed over
		return known.Next, Note{Number: known.Number, Next: offset}, nil
	}
	// From where the number is known it is followed back.
	type run struct{ first, last uint64 }
	var runs []run
	reader, err := kafka.NewReader(c.Log)
	if err != nil {
		return 0, Note{}, err
	}
	defer reader.Close()
	ends, err := admin.EndOffsets(ctx, []record.TopicPartition{tp})
	if err != nil {
		return 0, Note{}, err
	}
	// The watermark may lie within the pack at its offset.
	_, err = reader.ReadUntil(ctx, tp, offset, max(known.Next, min(known.Next+1, ends[tp])), func(r record.Record) error {
		if r.Next() > known.Next {
			return nil
		}
		if n := len(runs) - 1; n >= 0 && runs[n].last+1 == r.Sequence {
			runs[n].last++
		} else {
			runs = append(runs, run{r.Sequence, r.Sequence})
		}
		return nil
	})
	number := known.Number
	for _, r := range slices.Backward(runs) {
		if r.first <= number && number <= r.last {
			number = r.first - 1
		}
	}
	return offset, Note{Number: number}, err
}

// keeper is a member of a group that reads nothing.
type keeper struct{ given []record.TopicPartition }

func (k *keeper) Assigned(tps []record.TopicPartition)  { k.given = append(k.given, tps...) }
func (k *keeper) Revoked([]record.TopicPartition, bool) { k.given = nil }

// Keep joins the group of a consumer that nobody runs, for a moment: brokers forget the positions of
// groups without members. A new consumer gets its first one.
func Keep(ctx context.Context, c Config) error {
	admin, err := kafka.NewAdmin(c.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	k := &keeper{}
	group, err := kafka.NewGroup(c.Log, kafka.GroupConfig{Group: c.Group, Topics: []string{c.Topic}, SessionTimeout: c.SessionTimeout}, k)
	if err != nil {
		return err
	}
	for len(k.given) == 0 && ctx.Err() == nil && err == nil {
		_, err = group.Poll(ctx, 1, 100*time.Millisecond)
	}
	if err != nil {
		return errors.Join(err, group.Close())
	}
	starts, err := c.locate(ctx, admin, group, k.given)
	renewed := map[record.TopicPartition]kafka.Position{}
	for tp, s := range starts {
		if err = errors.Join(err, s.err); s.err == nil {
			renewed[tp] = s.position()
		}
	}
	err = errors.Join(err, group.Commit(renewed))
	return errors.Join(err, group.Close())
}

// tell commits the positions that have changed.
func (w *Worker) tell(parts []*partition) {
	at := map[record.TopicPartition]kafka.Position{}
	for _, p := range parts {
		if now, ok := p.position(); ok && now != p.told {
			at[p.tp] = now
		}
	}
	if err := w.group.Commit(at); err != nil {
		w.cfg.Logger.Debug("positions of a consumer could not be committed", "group", w.cfg.Group, "error", err)
		return
	}
	for tp, now := range at {
		w.parts[tp].told = now
	}
}

// report updates what Status tells.
func (w *Worker) report() {
	var faults []string
	var oldest time.Time
	for tp, p := range w.parts {
		if gap := p.gap(tp); gap != "" {
			faults = append(faults, gap)
		}
		_, note, since := p.look()
		if fault := note.Fault(); fault != "" {
			faults = append(faults, fault)
		}
		if !since.IsZero() && (oldest.IsZero() || since.Before(oldest)) {
			oldest = since
		}
	}
	slices.Sort(faults)
	text := strings.Join(faults, "; ")
	w.failing.Store(&text)
	w.oldest.Store(&oldest)
}

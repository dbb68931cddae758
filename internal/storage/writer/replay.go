package writer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// brokerSilence limits the time for which a replay waits for the brokers to respond.
	brokerSilence = 30 * time.Second
	// searchInterval is how long a replay waits for a missing change before it scans the storage
	// partition to check that the change exists.
	searchInterval = time.Second
	// maxSearches limits the number of such checks for one cut.
	maxSearches = 120
	// timeLayout is RFC 3339 with the precision of a report's time.
	timeLayout = "2006-01-02T15:04:05.000Z07:00"
)

var (
	// errMissing is wrapped by the error for a reported change that is not in the log.
	errMissing = errors.New("a committed change is missing")
	// errTorn is wrapped by the error for a last cut that has only part of a transaction.
	errTorn = errors.New("a transaction is incomplete")
	// errFound ends a scan early.
	errFound = errors.New("found")
)

// ReplayConfig describes a replay.
type ReplayConfig struct {
	Stream kafka.Config
	// State is the state of the platform topic.
	State *registry.State
	// From is the position of the database.
	From storageapi.Position
	// Until is the time after which reports are ignored, by the clocks of the processors. If it is
	// zero, the replay continues until the log ends or is damaged.
	Until time.Time
	// Progress, if set, is called with each position that is reached.
	Progress func(storageapi.Position)
}

// Replay advances a database to a chosen cut, for point-in-time recovery. It needs no running platform
// process, and no process may write to the log or the database during the replay.
type Replay struct {
	// To is the position that the replay leads to.
	To storageapi.Position
	// Damage, if not nil, explains why the replay stops before the end of the log, or before ReplayConfig.Until.
	Damage error

	cfg     ReplayConfig
	preview preview
}

// PlanReplay reads all reports and changes that a replay needs, without writing anything. It returns an
// error with errcode.FailedPrecondition if the database cannot continue with the log, if it is already
// past cfg.Until, or if the log does not reach that time.
func PlanReplay(ctx context.Context, cfg ReplayConfig) (*Replay, error) {
	target := preview{pending: map[string]*rkcyv1.SuspendedVisit{}, calls: map[string]int64{}}
	r, err := newReplayer(ctx, cfg, target)
	if err != nil {
		return nil, err
	}
	defer r.close()
	end, err := r.findEnd(ctx)
	if err != nil {
		return nil, err
	}
	err = r.run(ctx, end)
	if isDamage(err) {
		r.w.cfg.BatchMax = 1 // take the remaining cuts one by one, to find the last intact one
		err = r.run(ctx, end)
	}
	switch {
	case err != nil && !isDamage(err):
		return nil, err
	case err != nil && !cfg.Until.IsZero() && !errors.Is(err, errTorn): // a tear has held back the databases at that time too
		// An operator who has named a time must not silently get an earlier state.
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the log cannot be replayed to %s, but only to %s: %w; use --until now to replay that much",
			cfg.Until.UTC().Format(timeLayout), Moment(r.at), err)
	}
	return &Replay{To: r.at, Damage: err, cfg: cfg, preview: target}, nil
}

// Pending returns the next visit of each transaction that is still pending (suspended, for example on a timer) at
// position To. before must list the same for position ReplayConfig.From; Pending updates that list with the
// replayed changes.
func (p *Replay) Pending(before []*rkcyv1.SuspendedVisit) (after []*rkcyv1.SuspendedVisit) {
	all := map[string]*rkcyv1.SuspendedVisit{}
	for _, v := range before {
		all[string(v.GetVisit().GetTxn().GetId())] = v
	}
	maps.Copy(all, p.preview.pending) // a nil value replaces a transaction that has ended
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if all[id] != nil {
			after = append(after, all[id])
		}
	}
	return after
}

// Calls returns the number of calls that the replayed transactions schedule, by Concern.
func (p *Replay) Calls() map[string]int64 { return p.preview.calls }

// Apply performs the replay on a target at ReplayConfig.From. After a failure, the target is at a
// consistent cut between ReplayConfig.From and To.
func (p *Replay) Apply(ctx context.Context, target storageapi.Target) error {
	f, err := consistentcut.Decode(p.To.Frontier)
	if err != nil {
		return err
	}
	r, err := newReplayer(ctx, p.cfg, target)
	if err != nil {
		return err
	}
	defer r.close()
	if err := r.run(ctx, f.Next()); err != nil {
		return err
	}
	if r.at.CutNumber != p.To.CutNumber {
		return txn.Errorf(errcode.Aborted, "the replay has reached cut number %d instead of %d, so the log has changed",
			r.at.CutNumber, p.To.CutNumber)
	}
	return nil
}

// Moment formats a position for messages: its cut number and, if known, its time.
func Moment(at storageapi.Position) string {
	if at.Time.IsZero() {
		return fmt.Sprintf("cut number %d", at.CutNumber)
	}
	return fmt.Sprintf("cut number %d (%s)", at.CutNumber, at.Time.UTC().Format(timeLayout))
}

func isDamage(err error) bool {
	return errors.Is(err, errMissing) || errors.Is(err, errTorn) || errors.Is(err, ErrTrimmed) || errors.Is(err, consistentcut.ErrDiverged)
}

// preview is the target of a replay that is being planned. A replay calls only Apply.
type preview struct {
	storageapi.Target
	// pending has an entry, by transaction ID, for each pending transaction that began, advanced or ended during
	// the replay. The value is the transaction's next visit, or nil if it has ended.
	pending map[string]*rkcyv1.SuspendedVisit
	// calls is the result of Replay.Calls. A recovery leaves the calls in the database, so it needs only their number.
	calls map[string]int64
}

// Apply implements storageapi.Target.
func (v preview) Apply(_ context.Context, u storageapi.Update) error {
	for _, b := range u.Batches {
		for _, c := range b.Changes {
			// A pending record with a name belongs to a scheduled call, and one without a next visit is a tombstone.
			if p := c.GetPending(); p != nil && p.GetName() == "" {
				v.pending[string(p.GetTxnId())] = p.GetNext()
			} else if p.GetNext() != nil {
				v.calls[b.Partition.Concern]++
			}
		}
	}
	return nil
}

// replayer drives sessions with reports from a reader instead of a consumer group.
type replayer struct {
	cfg    ReplayConfig
	w      *Writer
	reader *kafka.Reader
	// at is the target's position.
	at storageapi.Position
	// reach is the session.reach of the next session.
	reach int64
	// recreated lists the topics that were deleted and created again, which count as deleted.
	recreated []string
}

func newReplayer(ctx context.Context, cfg ReplayConfig, target storageapi.Target) (*replayer, error) {
	w, err := New(Config{
		Stream: cfg.Stream, Published: cfg.State.Current.GetConfig, State: func() *registry.State { return cfg.State },
		Target: target, TargetName: "replay",
	})
	if err != nil {
		return nil, err
	}
	w.cfg.Linger = 0 // no further changes can arrive, so waiting for them gains nothing
	r := &replayer{cfg: cfg, w: w, at: cfg.From}
	r.at.Applied = maps.Clone(r.at.Applied) // sessions update it
	r.reader, err = kafka.NewReader(cfg.Stream)
	if err != nil {
		return nil, err
	}
	w.admin, err = kafka.NewAdmin(cfg.Stream)
	if err != nil {
		r.reader.Close()
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, brokerSilence)
	defer cancel()
	r.recreated, err = registry.RecreatedTopics(ctx, w.admin, cfg.State.Current)
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *replayer) close() {
	r.w.admin.Close()
	r.reader.Close()
}

// check returns an error if the log cannot be replayed from the database's position. Unlike the function Check, it
// accepts a log that lacks storage topics or the changes of retired generations, because only some cuts need them.
func (r *replayer) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, brokerSilence)
	defer cancel()
	topics, err := r.w.admin.Topics(ctx)
	if err != nil {
		return err
	}
	for _, topic := range r.recreated {
		delete(topics, topic)
	}
	if _, exists := topics[r.w.cutTopic.Topic]; !exists {
		return txn.Errorf(errcode.FailedPrecondition,
			"topic %s has been deleted, so no part of the log can be replayed; omit --until", r.w.cutTopic.Topic)
	}
	config := proto.CloneOf(r.cfg.State.Current.GetConfig())
	config.Concerns = slices.DeleteFunc(config.Concerns, func(c *rkcyv1.ConcernConfig) bool {
		_, exists := topics[r.w.names.StorageTopic(c.GetName())]
		return !exists
	})
	for _, c := range config.GetConcerns() {
		c.Retired = nil
	}
	config.DeletedIndexes = nil
	if err = Check(ctx, r.cfg.Stream, config, r.at); txn.CodeOf(err) == errcode.FailedPrecondition {
		return txn.Errorf(errcode.FailedPrecondition,
			"the log cannot be replayed from the position of the database, so use another backup or omit --until: %w", err)
	}
	return err
}

// findEnd returns the offset after the last report to replay. The reports of repartitionings have no time, so they
// are included only if they are followed by a report that is no later than ReplayConfig.Until.
func (r *replayer) findEnd(ctx context.Context) (int64, error) {
	if err := r.check(ctx); err != nil {
		return 0, err
	}
	f, err := consistentcut.Decode(r.at.Frontier)
	if err != nil {
		return 0, err
	}
	all, err := r.endOf(ctx, r.w.cutTopic)
	if err != nil || r.cfg.Until.IsZero() { // without a time, the whole log is replayed
		return all, err
	}
	until, from, end := r.cfg.Until.UTC().Format(timeLayout), f.Next(), f.Next()
	past := txn.Errorf(errcode.FailedPrecondition,
		"the database is at %s, which is already past %s; restore an earlier backup to an empty database",
		Moment(r.at), until)
	switch {
	case r.at.Time.After(r.cfg.Until):
		return 0, past
	case r.at.Time.IsZero(): // the position has no time, so derive it from the reports that the database has consumed
		from = kafka.OffsetBeginning
	}
	dated := !r.at.Time.IsZero() // whether the state at offset end is known to precede Until
	err = r.scan(ctx, r.w.cutTopic, from, all, func(rec logrecord.Record) error {
		report := &rkcyv1.CutReport{}
		switch valid := proto.Unmarshal(rec.Value, report) == nil; {
		case !valid, report.GetTimeMs() == 0: // it says nothing about the time
		case report.GetTimeMs() <= quantity.FloorUnixMs(r.cfg.Until):
			end, dated = max(end, rec.Offset+1), true
		case rec.Offset < f.Next(), !dated:
			// The report is later than Until. If the database has consumed it, or no earlier one is known, it is past
			// that time.
			return past
		default:
			return errFound // the first report after Until; later ones are left out even if their clocks are behind
		}
		return nil
	})
	switch {
	case errors.Is(err, errFound):
		return end, nil
	case err != nil:
		return 0, err
	}
	return 0, txn.Errorf(errcode.FailedPrecondition, "the log ends before %s, so nothing would be left out; "+
		"check the time and its zone, or use --until now to replay the whole log", until)
}

// run applies the cuts of the reports before the given offset.
func (r *replayer) run(ctx context.Context, end int64) error {
	for {
		if err := r.runSession(ctx, end); !errors.Is(err, errRestart) {
			return err
		}
	}
}

func (r *replayer) runSession(ctx context.Context, end int64) error {
	s, err := newSession(r.w, r.at)
	if err != nil {
		return err
	}
	r.w.session, s.unreadable = s, r.recreatedPartitions()
	s.reach = r.reach
	defer r.w.endSession()
	searches := 0 // since the last update
	for ctx.Err() == nil {
		tear := s.collector.Tear()
		// Reports are read only when the session cannot go on without them, so that reaching the end means that all
		// cuts are applied.
		hasNoCut := s.cut == nil && s.frontier.CutNumber() == s.position.CutNumber
		needsReports := tear != nil || s.frontier.Next() < s.reach || hasNoCut
		if len(s.reports) == 0 && needsReports {
			if s.frontier.Next() >= end {
				return tearError(tear)
			}
			s.reports, err = r.readReports(ctx, s.frontier.Next(), min(s.frontier.Next()+maxReports, end))
			if err != nil {
				return err
			}
		}
		if err := s.prepare(ctx); err != nil {
			return err
		}
		missing := s.collector.Missing()
		switch blocked := slices.IndexFunc(missing, func(p storageapi.Partition) bool { return s.unreadable[p] != nil }); {
		case s.update != nil:
			err := r.apply(ctx, s)
			if errors.Is(err, storageapi.ErrTooManyRejected) && r.reach < end { // see session.stalled
				r.reach = end
				return errRestart
			}
			if s.tooLarge {
				return errRestart
			}
			if err != nil {
				return err
			}
			searches = 0
		case blocked >= 0: // this cut needs a change beyond the damage
			return fmt.Errorf("%w: %w", errMissing, s.unreadable[missing[blocked]])
		case len(missing) > 0 && time.Since(s.progress) > searchInterval:
			// A live writer would just wait. Here nothing will be written any more, so the change is either slow or lost.
			tp := s.topicPartition(missing[0])
			if err := r.search(ctx, tp, s.collector.Read(missing[0])); err != nil {
				return err
			}
			searches, s.progress = searches+1, time.Now()
			if searches == maxSearches { // the changes exist, but the fetches do not bring them
				return txn.Errorf(errcode.Unavailable, "the brokers do not deliver the changes in %s[%d]; try again",
					tp.Topic, tp.Partition)
			}
		}
	}
	return ctx.Err()
}

// tearError returns an error that wraps errTorn, or nil if tear is nil.
func tearError(tear *consistentcut.Tear) error {
	if tear == nil {
		return nil
	}
	return fmt.Errorf("%w: %v", errTorn, tear)
}

// recreatedPartitions returns an error for each partition of a storage topic that was deleted and created again.
// The result initializes session.unreadable: such partitions must not be read, because their offsets are unrelated
// to the database's applied offsets.
func (r *replayer) recreatedPartitions() map[storageapi.Partition]error {
	all := map[storageapi.Partition]error{}
	for _, c := range r.cfg.State.Current.GetConfig().GetConcerns() {
		if topic := r.w.names.StorageTopic(c.GetName()); slices.Contains(r.recreated, topic) {
			for i := range c.GetPartitions() {
				all[storageapi.Partition{Concern: c.GetName(), Generation: c.GetGeneration(), Partition: i}] = fmt.Errorf(
					"topic %s was deleted and created again", topic)
			}
		}
	}
	return all
}

// apply writes the session's update.
func (r *replayer) apply(ctx context.Context, s *session) error {
	if err := r.w.apply(ctx, s.update); err != nil {
		return err
	}
	// The session does not track the marks of the indexes, so the replay repeats what the target has done with them.
	marks := r.at.Indexes
	if phases := s.update.Indexes; phases != nil {
		marks = phases.Advance(marks)
	}
	err := s.applied()
	s.backlog.drop(s.position.Applied)
	r.at = s.position
	r.at.Indexes = marks
	if r.cfg.Progress != nil {
		r.cfg.Progress(r.at)
	}
	return err
}

// readReports returns the records of the cut topic in [from, end).
func (r *replayer) readReports(ctx context.Context, from, end int64) (reports []logrecord.Record, err error) {
	err = r.scan(ctx, r.w.cutTopic, from, end, func(rec logrecord.Record) error {
		reports = append(reports, rec)
		return nil
	})
	if err == nil && int64(len(reports)) != end-from { // the cut topic has no gaps
		err = txn.Errorf(errcode.Aborted, "%s has lost records between the offsets %d and %d during the replay",
			r.w.cutTopic.Topic, from, end)
	}
	return reports, err
}

// search returns an error that wraps errMissing unless a storage partition has the change that follows
// the given position. No process is running, so an absent change will never arrive.
func (r *replayer) search(ctx context.Context, tp logrecord.TopicPartition, read storageapi.AppliedOffset) error {
	limited, cancel := context.WithTimeout(ctx, brokerSilence)
	defer cancel()
	topics, err := r.w.admin.Topics(limited)
	if err != nil {
		return err
	}
	if _, exists := topics[tp.Topic]; !exists {
		return fmt.Errorf("%w: topic %s has been deleted", errMissing, tp.Topic)
	}
	end, err := r.endOf(ctx, tp)
	if err != nil {
		return err
	}
	switch err := r.scan(ctx, tp, read.Next, end, func(rec logrecord.Record) error {
		if rec.Sequence == read.Number+1 {
			return errFound
		}
		return nil
	}); {
	case errors.Is(err, errFound):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%w: %s[%d] does not have change number %d", errMissing, tp.Topic, tp.Partition, read.Number+1)
}

func (r *replayer) endOf(ctx context.Context, tp logrecord.TopicPartition) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerSilence)
	defer cancel()
	ends, err := r.w.admin.EndOffsets(ctx, []logrecord.TopicPartition{tp})
	return ends[tp], err
}

// scan calls fn for the records in [from, end). It fails if none arrives for brokerSilence.
func (r *replayer) scan(ctx context.Context, tp logrecord.TopicPartition, from, end int64, fn func(logrecord.Record) error) error {
	watched, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(brokerSilence, cancel)
	defer silence.Stop()
	_, err := r.reader.ReadUntil(watched, tp, from, end, func(rec logrecord.Record) error {
		silence.Reset(brokerSilence)
		return fn(rec)
	})
	if err != nil && watched.Err() != nil && ctx.Err() == nil { // the timer has cancelled the read, not the caller
		return txn.Errorf(errcode.Unavailable, "the brokers have not responded for %v: %w", brokerSilence, err)
	}
	return err
}

package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

const (
	// pollWait is the longest that one step of the writer waits for a record.
	pollWait = 50 * time.Millisecond
	// idleWait replaces pollWait while the target has everything. The next report ends the wait.
	idleWait = 250 * time.Millisecond
	// readAheadWait is the poll timeout of readAhead, and thus the longest that stopping it can delay
	// the writer after an update.
	readAheadWait = 2 * time.Millisecond
	// maxReadAhead is the size of the changes, read for later cuts, above which the writer reads only
	// the partitions that the current cut needs.
	maxReadAhead = 32 << 20
	// maxPostponed limits the bytes of changes that the consistentcut.Collector keeps after reading past them, because
	// they belong to a later cut. Above the limit it drops such changes, and a new session must read them again.
	maxPostponed = 64 << 20
)

// errRestart ends a session that has not failed.
var errRestart = errors.New("the session must start again")

// session follows the log from one position of the target. It belongs to the goroutine of Run, which
// lends it to readAhead during an update.
type session struct {
	w     *Writer
	names topology.Names
	began time.Time
	// position is the target's position after the last update.
	position storageapi.Position
	// nextReport is the offset in the cut topic at which position.Frontier resumes.
	nextReport int64
	// checker is the client for the periodic checks of the log.
	checker *kafka.Reader

	// reports lists the records of the cut topic that s.frontier has not consumed yet. In these records, the
	// workers report which cut numbers are complete; the frontier computes the cuts from them.
	reports   []logrecord.Record
	frontier  *consistentcut.Frontier
	collector *consistentcut.Collector
	follower  *kafka.Follower
	// partitions maps the storage partitions that the session knows to their names in the target.
	partitions map[logrecord.TopicPartition]storageapi.Partition
	// polled is a reusable buffer for the storage records that s.follower returns.
	polled []logrecord.Record
	// readErr is the error of readAhead. The session cannot collect another cut after it.
	readErr error
	// unreadable holds the reasons why partitions cannot be read any further. It is nil except in a
	// replay, where such damage matters only to the cuts that need the rest of the partition.
	unreadable map[storageapi.Partition]error

	// cut is the position that the target will have once the cut that is being collected has been applied, or nil
	// if no cut is being collected. s.frontier has consumed the reports up to exactly this position, unless the cut
	// is torn.
	cut *storageapi.Position
	// horizon is the offset in the cut topic up to which reports are added to the current cut. The
	// cut ends earlier if it fills a batch.
	horizon int64
	// reach is the offset in the cut topic that the first cut must reach, however large it becomes.
	reach int64
	// stalled is true if the target has refused s.update with storageapi.ErrTooManyRejected. Later changes may delete or
	// correct those instances, so the next attempt uses a new session whose first cut reaches the end of the log.
	stalled bool
	// tooLarge is true if s.update has failed, and the next attempt uses a new session to make it smaller.
	tooLarge bool
	// update is the finished cut that has yet to be applied, or nil.
	update *storageapi.Update
	// nextCut is the time until which changes accumulate, unless they fill a batch.
	nextCut time.Time
	// progress is when the session last read a change of the current cut, or had nothing to wait for.
	progress time.Time
	backlog  backlog
}

func newSession(w *Writer, at storageapi.Position) (*session, error) {
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return nil, err
	}
	checker, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		return nil, err
	}
	follower, err := kafka.NewFollower(w.cfg.Stream, kafka.FollowerConfig{Share: 4})
	if err != nil {
		return nil, err
	}
	if at.Applied == nil {
		at.Applied = map[storageapi.Partition]storageapi.AppliedOffset{}
	}
	return &session{
		w: w, names: w.names, began: time.Now(), position: at, frontier: f,
		collector: consistentcut.NewCollector(at, maxPostponed), follower: follower,
		partitions: map[logrecord.TopicPartition]storageapi.Partition{}, progress: time.Now(), nextReport: f.Next(), checker: checker,
	}, nil
}

func (s *session) topicPartition(p storageapi.Partition) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: s.names.Of(p.Concern, topology.KindStorage, p.Generation), Partition: p.Partition}
}

// wait returns how long the writer may wait for the next report.
func (s *session) wait() time.Duration {
	switch {
	case s.update != nil: // the last attempt to write this update failed, and it awaits a retry
		return pollWait
	case len(s.reports) > 0, len(s.collector.Missing()) > 0: // there is work to do, or read does the waiting, for changes
		return 0
	case s.cut != nil && s.collector.Tear() == nil: // the cut is complete, and lingers until it is due
		return min(max(time.Until(s.nextCut), 0), pollWait)
	case s.w.caughtUp.Load() != nil && s.w.isIdle():
		return idleWait
	}
	return pollWait
}

// prepare consumes the available reports and changes, and sets s.update once a cut is complete and due.
// The reports do not give the size of the changes, so prepare extends the cut by one cut number at a
// time, and reads its changes before extending it further.
func (s *session) prepare(ctx context.Context) error {
	if s.update != nil { // its write has failed, and is retried as it is
		return nil
	}
	if s.readErr != nil {
		return s.readErr
	}
	// Once a cut is due, ignore newer reports. Otherwise a steady load could delay it until it is full.
	if s.cut == nil || time.Now().Before(s.nextCut) {
		s.horizon = s.frontier.Next() + int64(len(s.reports))
	}
	var err error
	switch tear := s.collector.Tear(); {
	case tear != nil: // the cut cannot be applied until a later report resolves its transaction
		err = s.advancePast(tear)
	case s.frontier.Next() < s.reach: // a smaller cut has been refused; see stalled
		err = s.advanceToReach()
	case s.cut == nil, len(s.collector.Missing()) == 0 && !s.isDue(): // a cut grows only once its size so far is known
		err = s.advance()
	}
	if err != nil {
		return err
	}
	if err := s.follow(ctx); err != nil {
		return err
	}
	if err := cmp.Or(s.read(), s.collector.Err()); err != nil {
		return err
	}
	// A cut with a missing change or a torn transaction would show part of a transaction in the tables.
	whole := len(s.collector.Missing()) == 0 && s.collector.Tear() == nil
	if !whole || !s.isDue() {
		return nil
	}
	u := storageapi.Update{From: s.position.CutNumber, To: s.position}
	if s.cut != nil {
		u.To = *s.cut
	}
	u.Batches, u.To.Applied = s.collector.Finish()
	// Even without a cut, the offsets may have moved past duplicates. Until they are stored, those records count as
	// unapplied, and cannot be deleted.
	if s.cut != nil || len(u.To.Applied) > 0 {
		s.update, s.cut = &u, nil
	}
	return nil
}

// isDue reports whether the current cut should be written as soon as it is complete.
func (s *session) isDue() bool {
	lingered := !time.Now().Before(s.nextCut) && s.frontier.Next() >= s.horizon // and has all reports from that time
	return s.isFull() || lingered
}

// advance adds queued cut reports to the frontier until the frontier reaches a later cut number or
// the cut is full. If the frontier is then ahead of the target's position, advance starts a cut or
// extends the current one.
func (s *session) advance() error {
	next, cutNumber := s.frontier.Next(), s.frontier.CutNumber()
	for len(s.reports) > 0 && s.frontier.CutNumber() == cutNumber && !s.isFull() {
		if err := s.addReport(); err != nil {
			return err
		}
	}
	nothingNew := s.frontier.CutNumber() == s.position.CutNumber
	unchanged := s.cut != nil && s.frontier.Next() == next // the current cut already ends at this report
	if nothingNew || unchanged {
		return nil
	}
	return s.beginCut()
}

// advanceToReach adds queued cut reports to the frontier, and starts a cut once it is at s.reach.
func (s *session) advanceToReach() error {
	for len(s.reports) > 0 && s.frontier.Next() < s.reach {
		if err := s.addReport(); err != nil {
			return err
		}
	}
	if s.frontier.Next() < s.reach || s.frontier.CutNumber() == s.position.CutNumber {
		// More reports have to be read, or none of them has completed a cut.
		return nil
	}
	return s.beginCut()
}

// advancePast adds queued cut reports to the frontier until the transaction that tears the current cut
// has been resolved. It then extends the cut to that report, however large it becomes.
func (s *session) advancePast(tear *consistentcut.Tear) error {
	for len(s.reports) > 0 {
		if err := s.addReport(); err != nil {
			return err
		}
		if _, listed := s.frontier.Unresolved()[tear.Attempt]; listed { // any cut before the resolution would be torn too
			continue
		}
		if s.collector.Overflowed() { // the extended cut needs changes that were dropped, so read everything again
			s.collector, s.backlog = consistentcut.NewCollector(s.position, maxPostponed), backlog{}
			for tp := range s.partitions {
				if err := s.follower.Stop(tp); err != nil {
					return err
				}
			}
		}
		return s.beginCut()
	}
	return nil
}

// addReport moves the first queued report to the frontier.
func (s *session) addReport() error {
	r := &s.reports[0]
	if r.Offset != s.frontier.Next() { // the topic was trimmed or truncated, which the next session's check reports
		return fmt.Errorf("%s continues at offset %d instead of %d", r.Topic, r.Offset, s.frontier.Next())
	}
	s.reports = s.reports[1:]
	return s.frontier.Add(r.Value)
}

// beginCut starts to collect the frontier's cut, which includes the current one.
func (s *session) beginCut() error {
	state, err := s.frontier.Encode()
	if err != nil {
		return err
	}
	s.cut = &storageapi.Position{Log: s.position.Log, CutNumber: s.frontier.CutNumber(), Frontier: state}
	if ms := s.frontier.TimeMs(); ms != 0 { // the report of a repartitioning has no time
		s.cut.Time = time.UnixMilli(ms)
	}
	s.collector.Begin(s.frontier)
	s.progress = time.Now()
	return nil
}

// isFull reports whether there is a cut beyond the target's position that must not grow any further: it has
// reached its limit of changes or BatchBytes, or the collector has dropped changes of later cuts (see maxPostponed).
func (s *session) isFull() bool {
	if s.frontier.CutNumber() <= s.position.CutNumber { // however many changes wait, no cut is complete yet
		return false
	}
	tooMany := s.unapplied() >= min(s.w.size.limit, uint64(s.w.cfg.BatchMax))
	return tooMany || s.collector.CutBytes() >= s.w.cfg.BatchBytes || s.collector.Overflowed()
}

// unapplied returns the number of reported changes beyond the applied offsets.
func (s *session) unapplied() (n uint64) {
	for p, reported := range s.frontier.Changes() {
		n += reported - min(reported, s.position.Applied[p].Number)
	}
	return n
}

// covered returns the number of changes by which u advances the target, in all and by Concern.
func (s *session) covered(u *storageapi.Update) (n uint64, byConcern map[string]uint64) {
	byConcern = map[string]uint64{}
	for p, at := range u.To.Applied {
		changes := at.Number - min(at.Number, s.position.Applied[p].Number)
		n += changes
		byConcern[p.Concern] += changes
	}
	return n, byConcern
}

// follow starts to read the partitions that have become relevant, and stops reading those that are
// far ahead or unreadable, or whose generation has been applied completely.
func (s *session) follow(ctx context.Context) error {
	published := s.w.cfg.Published()
	current, missing := topology.NewNames(published), s.collector.Missing()
	// A retired partition can end in duplicates. Others wait for the applied offset to pass them, except after a replay.
	var unfinished []storageapi.Partition
	if s.unreadable == nil {
		for _, c := range topology.WithDeleted(published) {
			unfinished = append(unfinished, s.position.Unfinished(c)...)
		}
	}
	from := map[logrecord.TopicPartition]int64{}
	var unchecked []logrecord.TopicPartition
	for p, reported := range s.frontier.Changes() {
		tp, read := s.topicPartition(p), s.collector.Read(p)
		retired := p.Generation < current.Generation(p.Concern)
		done := retired && read.Number >= reported && !slices.Contains(unfinished, p) // its topic may be deleted now
		// While the cut waits for one partition, the changes of the others would fill the memory.
		ahead := s.collector.Bytes() > maxReadAhead && !slices.Contains(missing, p)
		if done || ahead || s.unreadable[p] != nil {
			if err := s.follower.Stop(tp); err != nil {
				return err
			}
		} else if !s.follower.Started(tp) {
			from[tp] = read.Next
			// The function Check already verifies the offsets of the current generation.
			if _, known := s.partitions[tp]; !known && retired {
				unchecked = append(unchecked, tp)
			}
			s.partitions[tp] = p
		}
	}
	if len(from) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.w.cfg.ApplyTimeout)
	defer cancel()
	if err := checkRetired(ctx, s.w.admin, unchecked, from); err != nil {
		return err
	}
	return s.follower.Start(from)
}

// read passes the available records to the collector. It waits only for changes of the current cut,
// and returns when the cut is complete, or after pollWait at the latest.
func (s *session) read() (err error) {
	for end := time.Now().Add(pollWait); ; {
		wait := time.Until(end)
		switch {
		case wait <= 0, s.cut != nil && len(s.collector.Missing()) == 0:
			// The writer has to keep polling its group, and a complete cut should not wait for the changes of later ones.
			return nil
		case s.cut == nil: // no cut needs a change, so take only what has arrived
			wait = 0
		}
		s.polled, err = s.follower.Poll(context.Background(), 1, wait)
		if err != nil || len(s.polled) == 0 {
			return err
		}
		if err := s.collect(); err != nil {
			return err
		}
	}
}

// readAhead starts to pass records to the collector if the session has a backlog of reports, so that
// the next cut is decoded while the target writes this one. The caller must not use the session until
// stop has returned.
func (s *session) readAhead() (stop func()) {
	if len(s.reports) == 0 {
		return func() {}
	}
	var stopped atomic.Bool
	var reading sync.WaitGroup
	reading.Go(func() {
		// Stay below maxReadAhead, at which follow discards the fetched records.
		for !stopped.Load() && s.readErr == nil && s.collector.Bytes() < maxReadAhead*3/4 {
			s.polled, s.readErr = s.follower.Poll(context.Background(), 1, readAheadWait)
			if len(s.polled) > 0 {
				s.readErr = s.collect()
			}
		}
	})
	return func() {
		stopped.Store(true)
		reading.Wait()
	}
}

// collect passes the storage records in s.polled to s.collector, which gathers the changes of each cut.
func (s *session) collect() error {
	// One poll returns the messages of one Kafka record, so they are all from the same partition.
	p := s.partitions[logrecord.TopicPartition{Topic: s.polled[0].Topic, Partition: s.polled[0].Partition}]
	needed := slices.Contains(s.collector.Missing(), p)
	changes := s.polled[:0] // the new ones
	defer func() {
		s.backlog.add(p, changes, s.w.telemetry)
		if len(changes) > 0 && needed { // changes of other partitions must not hide that the cut is stuck
			s.progress = time.Now()
		}
	}()
	for i := range s.polled {
		added, err := s.collector.Add(p, &s.polled[i])
		// In a replay, the cuts before the invalid record can still be applied. A live writer stops at once, because it
		// must not skip a change.
		if s.unreadable != nil && errors.Is(err, consistentcut.ErrInvalidChange) {
			s.unreadable[p] = err
			return s.follower.Stop(s.topicPartition(p))
		}
		if err != nil {
			return err
		}
		if added {
			changes = append(changes, s.polled[i])
		}
	}
	return nil
}

// applied records that s.update has been written. It returns errRestart if the session cannot continue.
func (s *session) applied() error {
	u, all := s.update, s.position.Applied
	maps.Copy(all, u.To.Applied) // an update has only the offsets that have moved
	s.position, s.update = u.To, nil
	s.position.Applied = all
	if u.To.CutNumber != u.From { // an update that only skips duplicates stores the old frontier
		s.nextReport, s.progress = s.frontier.Next(), time.Now()
	}
	if s.collector.Overflowed() { // the next cut needs changes that were dropped, and only a new session reads them again
		return errRestart
	}
	return nil
}

func countChanges(u *storageapi.Update) (n int) {
	for _, b := range u.Batches {
		n += len(b.Changes)
	}
	return n
}

// countBytes returns the size of the instances in an update.
func countBytes(u *storageapi.Update) (n int) {
	for _, b := range u.Batches {
		for _, c := range b.Changes {
			n += len(c.GetAfter().GetValue())
		}
	}
	return n
}

// obstacleGrace is how long a session waits for a cut before it reports what it is waiting for.
const obstacleGrace = 2 * time.Second

// obstacle describes what keeps the session from completing the next cut, or returns "".
func (s *session) obstacle() string {
	if tear := s.collector.Tear(); tear != nil {
		return fmt.Sprintf("the database takes only whole transactions: %v; "+
			"run \"txn resolve %s\", or \"log recover\" if a topic was deleted", tear, tear.Txn)
	}
	missing := s.collector.Missing()
	// The clock runs only while the session waits for the log: for a change, or for the report that completes a cut.
	awaitsReport := s.unapplied() > 0 && s.frontier.CutNumber() <= s.position.CutNumber
	if s.update != nil || len(missing) == 0 && !awaitsReport {
		s.progress = time.Now()
	}
	if time.Since(s.progress) < obstacleGrace {
		return ""
	}
	if len(missing) > 0 {
		tp := s.topicPartition(missing[0])
		return fmt.Sprintf("%s[%d] waits for change number %d, which was committed but has not arrived",
			tp.Topic, tp.Partition, s.collector.Read(missing[0]).Number+1)
	}
	r := s.frontier.Laggard()
	reason := "its owner has stopped reporting, or is still processing its backlog"
	if r.GetReleased() {
		reason = "it has unfinished transactions, and is paused or has no owner"
	}
	return fmt.Sprintf("the database takes only whole transactions, so it waits for partition %d of %s: %s",
		r.GetPartition(), r.GetConcern(), reason)
}

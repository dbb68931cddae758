package trigger

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxInFlight is the number of unfinished records at which an edge stops reading a source. It
	// resumes at half that number.
	maxInFlight = 256
	// commitInterval is the interval between offset commits while no records arrive.
	commitInterval = time.Second
)

// ServeSources processes the records of the published sources until ctx is done.
func (r *Runner) ServeSources(ctx context.Context) {
	type worker struct {
		config *platformv1.Source
		stop   context.CancelFunc
	}
	workers := map[string]worker{}
	var running sync.WaitGroup
	defer running.Wait()
	var last *registry.State
	for supervise.Sleep(ctx, scheduleInterval) == nil {
		state, wanted := r.State(), map[string]*platformv1.Source{}
		if state == last {
			continue
		}
		last = state
		for _, c := range state.Current.GetConfig().GetSources() {
			// If this program is too old to have the method, leave the source to other edges.
			if state.SourcePaused(c.GetName()) == nil && gateway.CheckCall(c.GetMethod(), nil, false) == nil {
				wanted[c.GetName()] = c
			}
		}
		for name, w := range workers {
			if !proto.Equal(w.config, wanted[name]) {
				w.stop()
				delete(workers, name)
			}
		}
		for name, c := range wanted {
			if _, runs := workers[name]; !runs {
				own, stop := context.WithCancel(ctx)
				workers[name] = worker{c, stop}
				running.Go(func() {
					defer stop()
					supervise.Run(own, r.Logger, "source "+name, func(ctx context.Context) error { return r.runSource(ctx, r.Names, c) })
				})
			}
		}
	}
}

// source processes this edge's partitions of a source.
type source struct {
	*platformv1.Source
	runner   *Runner
	names    topology.Names
	group    *kafka.Group
	producer *kafka.Producer
	admin    *kafka.Admin
	// assigned lists the partitions that have not been started.
	assigned []logrecord.TopicPartition
	// full is true while reading is paused because too many records are unfinished; see maxInFlight.
	full bool
	// guard detects lost or reset group offsets in the topic that the source is configured to read. It does not
	// cover the redrive topic; see locate.
	guard *registry.OffsetGuard
	// topicID is the id of the source's topic, as of the first start of one of its partitions.
	topicID string
	// diverged holds the reason for each assigned partition whose log has turned out to differ from the log
	// that the source processed.
	diverged map[logrecord.TopicPartition]error
	// retry is the time of the next attempt to start the assigned partitions.
	retry time.Time
	// halted is true once the source has met a batch that it cannot decode; see halt.
	halted bool

	calls sync.WaitGroup
	mu    sync.Mutex
	parts map[logrecord.TopicPartition]*partition
	// waiting has an entry for each key with a record in progress, and holds the records queued
	// after it.
	waiting  map[string][]*job
	inFlight int
}

// runSource processes the records of a source until ctx is done or an error occurs.
func (r *Runner) runSource(ctx context.Context, names topology.Names, c *platformv1.Source) (err error) {
	s := &source{
		Source: c, runner: r, names: names,
		parts: map[logrecord.TopicPartition]*partition{}, diverged: map[logrecord.TopicPartition]error{}, waiting: map[string][]*job{},
	}
	s.guard = &registry.OffsetGuard{
		Log: r.Log, Names: names, State: r.State, Reader: &rkcyv1.PauseScope{Source: c.GetName()}, Group: names.SourceGroup(c.GetName()),
	}
	defer r.stalls.Delete(s)
	s.producer, err = kafka.NewProducer(r.Log)
	if err != nil {
		return err
	}
	defer s.producer.Close()
	s.admin, err = kafka.SharedAdmin(r.Log)
	if err != nil {
		return err
	}
	defer s.admin.Close()
	s.group, err = kafka.NewGroup(r.Log, kafka.GroupConfig{
		Group: names.SourceGroup(c.GetName()), Topics: []string{c.GetTopic(), names.SourceTopic()},
		Partitions: map[string]int32{names.SourceTopic(): 1}, SessionTimeout: r.SessionTimeout, Process: r.Member, Foreign: true,
	}, s)
	if err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, s.group.Close())
		s.calls.Wait()
	}()
	var next []*job
	for committed := time.Now(); ctx.Err() == nil; {
		records, err := s.group.Poll(ctx, maxInFlight, 50*time.Millisecond)
		var undecodable error
		if errors.Is(err, kafka.ErrUndecodable) {
			undecodable, err = err, nil
		}
		if err == nil && !s.halted {
			var admitted []*job
			admitted, err = s.consume(ctx, records, undecodable)
			next = append(next, admitted...)
		}
		if err != nil {
			return err
		}
		if len(next) > 0 || time.Since(committed) > commitInterval {
			// Commit the time of the first attempt before submitting the records. If an outage then
			// outlasts the idempotency window, the next owner can tell that the keys may have
			// expired, and does not submit the records again.
			switch err := s.commit(); {
			case err == nil:
				committed = time.Now()
				for _, t := range next {
					s.dispatch(t)
				}
				next = nil
			case time.Since(committed) > max(4*s.runner.SessionTimeout, time.Minute):
				return err
			default: // usually a rebalance, which the next Poll completes
				r.Logger.Debug("cannot commit the offsets of a source; retrying", "source", c.GetName(), "error", err)
			}
		}
		if err := s.throttle(); err != nil {
			return err
		}
	}
	return s.commit() // unfinished records are left to the next owner
}

// consume processes the results of a Poll, and returns the new jobs. undecodable is the error for a batch that
// follows the records, or nil.
func (s *source) consume(ctx context.Context, records []logrecord.Record, undecodable error) ([]*job, error) {
	if err := s.start(ctx); err != nil {
		return nil, err
	}
	if err := s.checkFetched(ctx, records); err != nil {
		return nil, err
	}
	jobs := s.admit(records)
	if undecodable == nil {
		return jobs, nil
	}
	return jobs, s.halt(undecodable)
}

// throttle pauses the partitions while too many records are in flight.
func (s *source) throttle() error {
	s.mu.Lock()
	full := s.inFlight >= maxInFlight || s.full && s.inFlight > maxInFlight/2
	all := slices.Collect(maps.Keys(s.parts))
	s.mu.Unlock()
	if full == s.full || len(all) == 0 || s.halted {
		return nil
	}
	s.full = full
	if full {
		return s.group.Pause(all...)
	}
	return s.group.Resume(all...)
}

// Assigned implements kafka.Listener.
func (s *source) Assigned(tps []logrecord.TopicPartition) {
	s.assigned, s.retry = append(s.assigned, tps...), time.Time{}
}

// Revoked implements kafka.Listener. The next owner repeats the unfinished requests with the same
// idempotency keys, and gets the same results.
func (s *source) Revoked(tps []logrecord.TopicPartition, _ bool) {
	s.assigned = slices.DeleteFunc(s.assigned, func(tp logrecord.TopicPartition) bool { return slices.Contains(tps, tp) })
	if !s.halted {
		s.runner.stalls.Delete(s)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, tp := range tps {
		delete(s.diverged, tp)
		if p := s.parts[tp]; p != nil {
			p.stop()
			delete(s.parts, tp)
		}
	}
}

// checkFetched checks that the results of the last Poll continue the log that the source has processed. It
// returns an error if the topic was recreated; the source then restarts, and locate reports the stall. It stops a
// partition whose log was truncated and rewritten.
func (s *source) checkFetched(ctx context.Context, records []logrecord.Record) error {
	fetched := false
	for tp := range s.group.Ends() {
		fetched = fetched || tp.Topic == s.GetTopic()
	}
	for _, r := range records {
		tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		p := s.parts[tp] // only this goroutine changes the map
		if p == nil || r.Topic != s.GetTopic() {
			continue
		}
		fetched = true
		if !p.contradicts(r) {
			continue
		}
		s.diverged[tp] = fmt.Errorf("offset %d of %s[%d] holds a record that group %s has not processed, "+
			"although the group is at offset %d, so the log was truncated and rewritten; %s",
			r.Offset, tp.Topic, tp.Partition, s.guard.Group, p.next, s.guard.Remedy())
		p.stop()
		s.mu.Lock()
		delete(s.parts, tp)
		s.mu.Unlock()
		s.assigned = append(s.assigned, tp)
		if err := s.group.Pause(tp); err != nil {
			return err
		}
	}
	if !fetched || len(s.parts) == 0 {
		return nil
	}
	return s.checkTopicID(ctx)
}

// checkTopicID sets s.topicID, and returns an error if the id has changed.
func (s *source) checkTopicID(ctx context.Context) error {
	id, err := s.admin.TopicID(ctx, s.GetTopic())
	if err != nil {
		return err
	}
	if s.topicID != "" && id != s.topicID {
		return fmt.Errorf("topic %s was deleted and recreated", s.GetTopic())
	}
	s.topicID = id
	return nil
}

// admit creates a job for each new record, and advances the partitions past trailing offsets that hold no record.
func (s *source) admit(records []logrecord.Record) (out []*job) {
	now := s.runner.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		p := s.parts[logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
		if p == nil || r.Offset < p.next {
			continue // the partition was revoked, or the record was reread after a start or a pause
		}
		t := &job{Record: r, partition: p, firstAttempt: now}
		if r.Offset < p.until { // the previous owner may have submitted it, so its key is as old as that attempt
			t.firstAttempt = p.firstAttempt
		}
		p.next = r.Offset + 1
		s.inFlight++
		p.jobs = append(p.jobs, t)
		out = append(out, t)
	}
	for tp, end := range s.group.Ends() {
		if p := s.parts[tp]; p != nil {
			p.next = max(p.next, end)
		}
	}
	return out
}

// commit commits the positions that have changed.
func (s *source) commit() error {
	s.mu.Lock()
	at := map[logrecord.TopicPartition]kafka.Position{}
	for tp, p := range s.parts {
		p.dropFinished()
		if now := p.position(); now != p.committed {
			at[tp] = now
		}
	}
	s.mu.Unlock()
	if err := s.group.Commit(at); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for tp, now := range at {
		if p := s.parts[tp]; p != nil {
			p.committed = now
		}
	}
	return nil
}

// dispatch runs a job after the earlier jobs with the same key.
func (s *source) dispatch(t *job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if key := string(t.Key); key != "" {
		before, waits := s.waiting[key]
		if waits {
			s.waiting[key] = append(before, t)
			return
		}
		s.waiting[key] = nil
	}
	s.calls.Go(func() {
		for t := t; t != nil; t = s.finish(t) {
			s.call(t)
		}
	})
}

// finish ends a job, and returns the next job with the same key, or nil.
func (s *source) finish(t *job) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight--
	key := string(t.Key)
	t.done = t.partition.ctx.Err() == nil // an interrupted call may not have taken effect
	if key == "" {
		return nil
	}
	list := s.waiting[key]
	if len(list) == 0 {
		delete(s.waiting, key)
		return nil
	}
	s.waiting[key] = list[1:]
	return list[0]
}

// call submits the request in a record, and writes a dead letter if it fails permanently.
func (s *source) call(t *job) {
	ctx, letter := t.partition.ctx, &rkcyv1.DeadLetter{
		Topic: t.Topic, Partition: t.Partition, Offset: t.Offset, Key: t.Key, Value: t.Value,
		RecordTimeMs: quantity.FloorUnixMs(t.Time), Source: s.GetName(),
		ContentType: contentTypeOf(t.Headers),
	}
	letter.Attempt = &rkcyv1.RedriveAttempt{SinceMs: quantity.FloorUnixMs(t.firstAttempt)}
	if t.Topic == s.names.SourceTopic() {
		if proto.Unmarshal(t.Value, letter) != nil || letter.GetSource() != s.GetName() || t.Sequence == 0 {
			return
		}
		ctx = txnctx.WithRedrive(ctx, letter.GetAttempt())
	}
	// A redrive has the key of the original record, so only one of them can take effect. The key includes the
	// timestamp because offsets are reused if the topic is recreated.
	key := fmt.Sprintf("%s/%d/%d/%d", letter.GetTopic(), letter.GetPartition(), letter.GetOffset(), letter.GetRecordTimeMs())
	firstAttempt := time.UnixMilli(letter.GetAttempt().GetSinceMs())
	body, asJSON, err := extractRequest(letter.GetValue(), letter.GetContentType(), s.GetFormat() == "json")
	var txnIDs string
	if err == nil {
		txnIDs, err = s.runner.callOnce(ctx, auth.Principal{Kind: auth.KindSource, Name: s.GetName(), Role: auth.Submitter},
			asJSON, firstAttempt, &edgev1.Envelope{Method: s.GetMethod(), Body: body, IdempotencyKey: key})
	}
	if err == nil || ctx.Err() != nil {
		return
	}
	letter.TimeMs, letter.Reason, letter.Disposition, letter.Redrive = s.runner.Now().UnixMilli(),
		status.Convert(err).Message(), dispositionOf(err, txnIDs), nil
	shrink(letter, topology.MessageBytes(s.runner.State().Current.GetConfig()))
	value, err := proto.Marshal(letter)
	if err != nil { // cannot happen
		s.runner.Logger.Error("cannot encode a dead letter; the source record is lost", "source", s.GetName(), "record", key, "error", err)
		return
	}
	// Derive the writer ID from the source record and the attempt. If this dead letter is written twice, both copies
	// then have the same writer ID and sequence number, and readers drop the second.
	writer := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d", s.GetName(), key, letter.GetAttempt().GetNumber()))
	rec := logrecord.Record{
		Topic: s.names.DeadLetterTopic(s.runner.deadLetterConcern()), Key: letter.GetKey(), Value: value,
		Writer: binary.BigEndian.Uint64(writer[:]) | 1, Sequence: 1,
	}
	s.runner.deadLetters.Add(1)
	s.runner.Logger.Warn("writing a source record to the dead-letter topic", "source", s.GetName(), "record", key,
		"reason", letter.GetReason())
	for {
		if _, err = s.producer.Deliver(ctx, []logrecord.Record{rec}).Wait(ctx); err == nil || ctx.Err() != nil {
			return
		}
		s.runner.Logger.Warn("cannot write a dead letter; retrying", "source", s.GetName(), "record", key, "error", err)
		_ = supervise.Sleep(ctx, time.Second)
	}
}

// shrink truncates or omits the parts of a dead letter that could make it exceed the message limit. The
// source's topic may have a higher limit, and even a record that fits there has no room for a reason.
func shrink(letter *rkcyv1.DeadLetter, messageBytes int) {
	const maxTextBytes = 8 << 10
	letter.Key = letter.GetKey()[:min(len(letter.GetKey()), maxTextBytes)]
	letter.Reason = strings.ToValidUTF8(letter.GetReason()[:min(len(letter.GetReason()), maxTextBytes)], "\uFFFD")
	if n := len(letter.GetValue()); n > txnlimit.InputBytes(messageBytes) {
		letter.Value = nil
		letter.Reason += fmt.Sprintf(" (its %d bytes are omitted here; read them from the source's topic)", n)
	}
}

// deadLetterConcern returns the Concern whose dead-letter topic also receives the dead letters of
// sources.
func (r *Runner) deadLetterConcern() string {
	return r.State().Current.GetConfig().GetIdempotencyCoordinator()
}

// dispositionOf returns the disposition for the dead letter of a failed request, which says whether
// the request may have taken effect. A request may have run several transactions.
func dispositionOf(err error, txnIDs string) rkcyv1.Disposition {
	details := outcome.Info(status.Convert(err)).GetMetadata()
	switch {
	case details[errdetail.Outcome] == errdetail.OutcomeUnknown,
		details[errdetail.Field] == "idempotency_key": // the key was first used when the source called a different method
		return rkcyv1.Disposition_DISPOSITION_UNCERTAIN
	case errdetail.KeptEffects(details), txnIDs != "":
		return rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE
	case details[errdetail.Saga] != "":
		return rkcyv1.Disposition_DISPOSITION_UNDOING
	default:
		return rkcyv1.Disposition_DISPOSITION_ABORTED
	}
}

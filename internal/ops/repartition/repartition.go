// Package repartition changes the number of partitions of a running platform; see
// docs/design/partitions.md#repartitioning. Its tests need running nodes, and are in test/cluster.
package repartition

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Result describes a completed repartitioning.
type Result struct {
	Version *rkcyv1.PlatformVersion
	// Moved counts the records copied to the new partitions, by Concern.
	Moved map[string]engine.Moved
	// Pause is the time from the announcement until processing had resumed on every partition. It
	// is 0 if no processor was running.
	Pause time.Duration
}

// Run applies an update that changes partition counts, while the platform is running. It takes over
// all process partitions, writes the initial contents of the new partitions, and publishes the new
// version. Publishing the version is the commit point.
//
// Run passes status messages to progress. An error from before the commit point says that nothing
// was changed. The processors then continue as before.
func Run(
	ctx context.Context, log kafka.Config, cfg platformfile.Config, u *rollout.Update, author string, progress func(string),
) (*Result, error) {
	return New(log, cfg, u, author, progress).Run(ctx)
}

// New returns a Change that has not started. The arguments are the same as for Run.
func New(log kafka.Config, cfg platformfile.Config, u *rollout.Update, author string, progress func(string)) *Change {
	r := &Change{log: log.WithDefaults(), cfg: cfg, update: u, author: author, progress: progress}
	r.old, r.now = topology.NewNames(u.Current.GetConfig()), topology.NewNames(u.Wanted)
	return r
}

// Change is one attempt at a repartitioning. Call Open, Apply and Close in that order, or Run.
type Change struct {
	log      kafka.Config
	cfg      platformfile.Config
	update   *rollout.Update
	author   string
	progress func(string)
	old, now topology.Names
	MaxBytes int64 // limit on the data copied per Concern; 0 selects the default

	admin         *kafka.Admin
	producer      *kafka.Producer
	state         *registry.State // the platform's state before the change
	operation     string          // the id of the announcement
	announcement  int64           // its offset in the platform topic
	group         *kafka.Group
	owned         map[logrecord.TopicPartition]bool
	all           []logrecord.TopicPartition         // every process partition
	topics        map[string]engine.Topics           // by process topic
	offsets       map[logrecord.TopicPartition]int64 // the offsets at which processors resume after the change
	hadProcessors bool                               // processors were running, so the pause can be measured
	start         time.Time
}

// Assigned implements kafka.Listener. It only records the assignment: a Change joins the processors' consumer
// group to take the partitions away from the processors, and consumes no records through that group.
func (r *Change) Assigned(tps []logrecord.TopicPartition) {
	for _, tp := range tps {
		r.owned[tp] = true
	}
}

// Revoked implements kafka.Listener.
func (r *Change) Revoked(tps []logrecord.TopicPartition, _ bool) {
	for _, tp := range tps {
		delete(r.owned, tp)
	}
}

// Run performs the whole repartitioning: it calls Open, Apply and Close.
func (r *Change) Run(ctx context.Context) (*Result, error) {
	if err := r.Open(ctx); err != nil {
		return nil, err
	}
	defer r.Close()
	return r.Apply(ctx)
}

// Open connects to the brokers, creates the new topics and checks the plan. If it succeeds, the
// caller must call Close.
func (r *Change) Open(ctx context.Context) (err error) {
	r.admin, err = kafka.NewAdmin(r.log)
	if err != nil {
		return errUnchanged(err)
	}
	if err = r.prepare(ctx); err != nil {
		r.admin.Close()
		return errUnchanged(err)
	}
	return nil
}

// Close closes the connections that Open made.
func (r *Change) Close() {
	r.producer.Close()
	r.admin.Close()
}

// Apply announces the change, performs it and records its outcome.
func (r *Change) Apply(ctx context.Context) (*Result, error) {
	op := &rkcyv1.Operation{
		Id: uuid.NewString(), TimeMs: time.Now().UnixMilli(), Author: r.author, Action: registry.ActionRepartition,
		Subject: strings.Join(rollout.RepartitionTexts(r.update.Repartitions()), "; "), Reason: r.update.Reason,
	}
	r.start = time.Now()
	r.operation = op.GetId()
	announcement, announceErr := registry.Announce(ctx, r.log, r.old, op)
	r.announcement = announcement
	// Always record an outcome, so that the processors resume promptly.
	outcome := "nothing was changed"
	defer func() {
		outcomeCtx, cancel := kafka.Detach(ctx)
		defer cancel()
		op = proto.CloneOf(op)
		op.Outcome = outcome
		if _, outcomeErr := registry.Announce(outcomeCtx, r.log, r.old, op); outcomeErr != nil {
			r.progress(fmt.Sprintf("the outcome could not be written to the log, "+
				"so processors that did not see the new version wait for %v: %v", registry.RepartitionLease, outcomeErr))
		}
	}()
	if announceErr != nil { // the announcement may have been written anyway
		return nil, errUnchanged(txn.Errorf(errcode.Aborted, "%w", announceErr))
	}
	failpoint.Hit(failpoint.RepartitionAnnounced)
	work, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	done, err := r.move(work)
	timedOut := work.Err() != nil && txn.CodeOf(err) != errcode.FailedPrecondition // a refusal names its own remedy
	// Leave the group whatever the result, because the processors cannot resume until then.
	if r.group != nil {
		err = errors.Join(err, r.group.Close())
	}
	if errors.Is(err, errOutcomeUnknown) {
		outcome = "unknown"
		return nil, err
	}
	if done == nil { // otherwise the version is published, and a failure to leave the group changes nothing
		return nil, errUnchanged(r.explainFailure(ctx, err, timedOut))
	}
	outcome = fmt.Sprintf("version %d", done.Version.GetVersion())
	r.alter(ctx)
	r.awaitResume(ctx, done)
	return done, nil
}

// checkSuperseded returns an error if another repartitioning was announced after this one and has
// not finished. Of two concurrent changes, the earlier one gives up.
func (r *Change) checkSuperseded(ctx context.Context) error {
	state, err := registry.Read(ctx, r.log, r.old)
	if err != nil {
		return nil //nolint:nilerr // publishing detects a conflict anyway
	}
	after := false
	for _, op := range state.Operations {
		if after && op.GetAction() == registry.ActionRepartition && op.GetOutcome() == "" {
			return errSuperseded(op.GetAuthor())
		}
		after = after || op.GetId() == r.operation
	}
	return nil
}

// moveTimeout limits the work that is done while the processors pause. It ends before they would resume by themselves.
const moveTimeout = registry.RepartitionLease - 5*time.Second

// explainFailure replaces failure with its likely cause: another version that has been published in the meantime, or
// the expiry of moveTimeout.
func (r *Change) explainFailure(ctx context.Context, failure error, timedOut bool) error {
	current, err := registry.Current(ctx, r.log, r.old)
	switch {
	case err != nil:
		return failure
	case current.GetVersion() != r.update.Current.GetVersion():
		return errOutdated(current)
	case timedOut:
		// The brokers have just responded, although the interrupted request may call them unreachable. Not wrapping its
		// error keeps the command from advising another address.
		return txn.Errorf(errcode.Unavailable,
			"processors pause for at most %v, which was not enough; choose a time when the brokers and this machine are less busy. "+
				"The interrupted step reported: %s", moveTimeout, failure.Error())
	}
	return failure
}

// errUnchanged tells the operator that a failure came before the commit point, and whether another attempt may succeed.
// A refusal names its own remedy.
func errUnchanged(failure error) error {
	e := txn.Errorf(txn.CodeOf(failure), "%w", failure)
	cause := strings.Replace(e.Message, errcode.Name(e.Code)+": ", "", 1)
	switch e.Code {
	case errcode.Internal: // also the code of a timeout or a Kafka error
		e.Code = errcode.Unavailable
		fallthrough
	case errcode.Unavailable, errcode.DeadlineExceeded, errcode.Aborted:
		e.Message = "nothing was changed, try again: " + cause
	default:
		e.Message = "nothing was changed: " + cause
	}
	return e
}

func errSuperseded(author string) error {
	return txn.Errorf(errcode.Aborted, "%s is changing the platform at the same time; review those changes first", author)
}

func errOutdated(current *rkcyv1.PlatformVersion) error {
	return txn.Errorf(errcode.Aborted, "%s published version %d in the meantime; review those changes first",
		current.GetAuthor(), current.GetVersion())
}

// alter applies the new settings of existing topics. If it fails, maintenance applies them later.
func (r *Change) alter(ctx context.Context) {
	settings := map[string]map[string]string{}
	for _, a := range r.update.Actions {
		if a.Kind == rollout.ActionAlterTopic {
			settings[a.Topic.Name] = a.Topic.Config
		}
	}
	if err := r.admin.AlterTopics(ctx, settings); err != nil {
		r.progress(fmt.Sprintf("the settings of %d topics could not be changed; maintenance will apply them later: %v", len(settings), err))
	}
	if err := rollout.AddZoneJournals(ctx, r.admin, r.update.Wanted); err != nil {
		r.progress(err.Error())
	}
}

// prepare creates the new topics, and checks that the plan is still valid.
func (r *Change) prepare(ctx context.Context) error {
	var specs []kafka.TopicSpec
	for _, a := range r.update.Actions {
		switch a.Kind {
		case rollout.ActionCreateTopic:
			specs = append(specs, a.Topic)
		case rollout.ActionAddPartitions:
			if err := r.admin.Grow(ctx, kafka.Growth{Topic: a.Topic.Name, Count: a.Topic.Partitions}); err != nil {
				return err
			}
		case rollout.ActionAlterTopic: // applied later, after the version is published
		case rollout.ActionAddReplicas, rollout.ActionAddZoneJournals: // never part of a repartitioning
		case rollout.ActionPublish:
		}
	}
	made, err := r.admin.EnsureTopics(ctx, specs)
	if err != nil {
		return err
	}
	if len(made) < len(specs) { // a topic already exists, so someone else created it after the change was planned
		return errSuperseded("another operator")
	}
	// Find out whether processors are running from the members group, which every process joins. The
	// processors' own consumer group can be empty while they run: they leave it when a repartitioning is
	// announced, and stay out for a while even if the command that announced it has been killed.
	alive, err := registry.Alive(ctx, r.admin, r.old)
	if err != nil {
		return err
	}
	r.state, err = registry.Read(ctx, r.log, r.old)
	if err != nil {
		return err
	}
	if current := r.state.Current; current.GetVersion() != r.update.Current.GetVersion() {
		return errOutdated(current)
	}
	if err := r.checkPauses(); err != nil {
		return err
	}
	r.hadProcessors = slices.ContainsFunc(r.state.Members(), func(m *rkcyv1.Member) bool {
		return alive[m.GetId()] && slices.Contains(m.GetRoles(), registry.RoleProcess)
	})
	r.producer, err = kafka.NewProducer(r.log)
	return err
}

// checkPauses returns an error if a single partition of a repartitioned Concern is paused, because
// that partition number would cover different keys afterwards. A pause of the whole Concern is
// allowed, and stays in effect.
func (r *Change) checkPauses() error {
	for _, m := range r.update.Repartitions() {
		for _, op := range r.state.Pauses {
			if s := op.GetScope(); s.GetTarget() == "" && s.GetConcern() == m.Concern && s.GetPartition() >= 0 {
				return txn.Errorf(errcode.FailedPrecondition,
					"%s is paused by %s (%s), and repartitioning would change which keys it contains; "+
						"resume it first, or pause the whole Concern and then resume the partition",
					registry.ScopeText(s), op.GetAuthor(), op.GetReason()).With(errdetail.Concern, m.Concern)
			}
		}
	}
	return nil
}

// own joins the processors' group and waits until it is the only owner of every process partition.
func (r *Change) own(ctx context.Context) (err error) {
	r.owned, r.topics = map[logrecord.TopicPartition]bool{}, map[string]engine.Topics{}
	exist, err := r.admin.Topics(ctx)
	if err != nil {
		return err
	}
	add := func(name string, generation uint32, partitions int32) {
		topics := r.topicsOf(name, generation)
		if exist[topics.Process] == 0 {
			return // the topics of this old generation have been deleted
		}
		r.topics[topics.Process] = topics
		r.all = append(r.all, logrecord.Partitions(topics.Process, partitions)...)
	}
	for _, c := range r.update.Current.GetConfig().GetConcerns() {
		add(c.GetName(), c.GetGeneration(), c.GetPartitions())
		for _, former := range c.GetRetired() {
			add(c.GetName(), former.GetGeneration(), former.GetPartitions())
		}
	}
	r.group, err = kafka.NewGroup(r.log,
		kafka.GroupConfig{Group: r.old.ProcessGroup(), Topics: slices.Sorted(maps.Keys(r.topics)), Cooperative: true}, r)
	if err != nil {
		return err
	}
	for lastCheck := time.Now(); ; {
		holder := r.checkOwned(ctx)
		if holder == nil {
			return nil
		}
		if time.Since(lastCheck) > time.Second {
			if err := r.checkSuperseded(ctx); err != nil {
				return err
			}
			lastCheck = time.Now()
		}
		if _, err := r.group.Poll(ctx, 1, 20*time.Millisecond); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return txn.Errorf(errcode.FailedPrecondition,
				"not all processors stopped in time: %v; look for processes of an older version with the command \"status\", "+
					"or wait 30 s if they have crashed", holder)
		}
	}
}

// checkOwned returns an error unless the Change has every process partition, and no processor has a slot.
func (r *Change) checkOwned(ctx context.Context) error {
	for _, tp := range r.all {
		if !r.owned[tp] {
			return fmt.Errorf("%s[%d] is still assigned to one of them", tp.Topic, tp.Partition)
		}
	}
	// Processors are assigned slots, not process partitions, so having all of those does not prove that they have left.
	return processor.CheckExclusive(ctx, r.admin, r.old.ProcessGroup(), r.all[0].Topic)
}

// move performs the change, up to and including the publication. It returns a nil Result unless the
// version was published.
func (r *Change) move(ctx context.Context) (*Result, error) {
	if err := r.own(ctx); err != nil {
		return nil, err
	}
	r.progress(fmt.Sprintf("processors stopped after %v", r.since()))
	failpoint.Hit(failpoint.RepartitionOwned)
	settled, err := processor.Recover(ctx, r.log, r.admin, r.group, r.topics, r.all, r.announcement)
	if err != nil {
		return nil, err
	}
	r.offsets = map[logrecord.TopicPartition]int64{}
	for tp, at := range settled {
		r.offsets[tp] = at.Next
	}
	version := &rkcyv1.PlatformVersion{
		Version: r.update.Current.GetVersion() + 1, Config: proto.CloneOf(r.update.Wanted),
		TimeMs: time.Now().UnixMilli(), Author: r.author, Reason: r.update.Reason, Announcement: r.announcement,
	}
	done := &Result{Version: version, Moved: map[string]engine.Moved{}}
	offsets := map[logrecord.TopicPartition]int64{}
	for _, m := range r.update.Repartitions() {
		mover, moved, err := r.moveConcern(ctx, m, version.GetConfig(), settled)
		if err != nil {
			return nil, err
		}
		// An index that is being deleted has no new partitions, so its locks and visits would be lost.
		if m.Partitions > 0 {
			err = r.fill(ctx, mover)
		} else if slices.ContainsFunc(mover.records, belongsToTransaction) {
			err = txn.Errorf(errcode.FailedPrecondition,
				`transactions hold locks or wait in the partitions of %s; "txn list" shows them; let them end, or cancel them`, m.Concern)
		}
		if err == nil {
			_, err = processor.WriteReport(ctx, r.producer, r.old.CutTopic(), mover.report)
		}
		if err != nil {
			return nil, err
		}
		for i := range m.Partitions {
			offsets[logrecord.TopicPartition{Topic: r.topicsOf(m.Concern, m.Generation).Process, Partition: i}] = 0
		}
		done.Moved[m.Concern] = moved
		r.progress(fmt.Sprintf("%s: %d state records, %d changes that the primary target does not have yet, "+
			"%d records that wait for a processor; after %v",
			m.Concern, moved.State, moved.Changes, moved.Process, r.since()))
	}
	if err := r.group.CommitOffsets(offsets); err != nil { // fails if the Change has been removed from the group
		return nil, txn.Errorf(errcode.Aborted, "%w", err)
	}
	failpoint.Hit(failpoint.RepartitionRead)
	if err := r.publish(ctx, version); err != nil {
		return nil, err
	}
	failpoint.Hit(failpoint.RepartitionCommitted)
	return done, nil
}

// fill writes the initial records and checkpoints of a Concern's new partitions.
func (r *Change) fill(ctx context.Context, mover *concernMove) error {
	last, err := r.producer.Deliver(ctx, mover.records).Wait(ctx)
	if err == nil {
		// A checkpoint refers to the offsets of those records, which are known only now.
		_, err = r.producer.Deliver(ctx, mover.Checkpoints(last)).Wait(ctx)
	}
	return err
}

// belongsToTransaction reports whether a moved record is a lock or a visit, without which a transaction could not end.
func belongsToTransaction(r logrecord.Record) bool {
	_, _, _, kind, _, _ := topology.ParseTopic(r.Topic)
	if kind == topology.KindState {
		state := &rkcyv1.StateRecord{}
		return proto.Unmarshal(r.Value, state) != nil || state.GetLock() != nil || state.GetSuspendedVisit() != nil
	}
	if kind == topology.KindProcess {
		message := &rkcyv1.ProcessRecord{}
		return proto.Unmarshal(r.Value, message) != nil || message.GetVisit() != nil
	}
	return false
}

var errOutcomeUnknown = errors.New(`the new version may or may not be published; processors use whichever version is in effect, ` +
	`so run "status" to see which one that is`)

// publish publishes the version. After any error other than errOutcomeUnknown, the version can
// never take effect.
func (r *Change) publish(ctx context.Context, version *rkcyv1.PlatformVersion) error {
	publishErr := registry.Publish(ctx, r.log, version)
	if publishErr == nil || txn.CodeOf(publishErr) == errcode.Aborted { // the outcome is known
		return publishErr
	}
	// The version record may still be in flight. Append an abort record: whichever of the two comes
	// first in the log wins.
	ctx, cancel := kafka.Detach(ctx)
	defer cancel()
	state, err := registry.AbortRepartition(ctx, r.log, r.old, r.announcement)
	switch {
	case err != nil:
		return txn.Errorf(errcode.Unavailable, "%w", fmt.Errorf("%w: %w", errOutcomeUnknown, err))
	case proto.Equal(state.Version(version.GetVersion()), version):
		return nil
	}
	return txn.Errorf(errcode.Aborted, "%w", publishErr)
}

// concernMove holds the initial records of a Concern's new partitions.
type concernMove struct {
	*engine.Mover
	records []logrecord.Record
	// report is the last cut report of the old partitions.
	report *rkcyv1.CutReport
}

// moveConcern reads a Concern's old partitions and computes the records for the new ones. It
// records the end offsets of the old partitions in config and r.offsets.
func (r *Change) moveConcern(
	ctx context.Context, m rollout.Repartition, config *rkcyv1.PlatformConfig, settled map[logrecord.TopicPartition]engine.Settled,
) (*concernMove, engine.Moved, error) {
	from, to := r.topicsOf(m.Concern, m.FromGeneration), r.topicsOf(m.Concern, m.Generation)
	storage, process := logrecord.Partitions(from.Storage, m.FromPartitions), logrecord.Partitions(from.Process, m.FromPartitions)
	applied, err := r.admin.GroupPositions(ctx, r.old.TargetGroup(r.cfg.Primary().GetName()), storage)
	if err != nil {
		return nil, engine.Moved{}, err
	}
	appliedOffsets := make([]logrecord.AppliedOffset, m.FromPartitions)
	// Only the changes beyond these offsets are copied, so processors must not load from a database before this cut.
	var cutNumber uint64
	for i, tp := range storage {
		appliedOffsets[i], cutNumber = applied[tp].AppliedOffset(), max(cutNumber, applied[tp].CutNumber())
	}
	// Find the end of each partition by appending a no-op record, which lands after everything that
	// the processors have sent. Asking for the end offset is not safe, because a deposed leader
	// could report a stale one.
	ends, err := kafkalog.ProbeWith(ctx, r.producer, process)
	if err != nil {
		return nil, engine.Moved{}, err
	}
	mover := engine.NewMover(engine.Move{
		Concern: m.Concern, Generation: m.FromGeneration, From: from, To: to,
		Partitions:     max(m.Partitions, 1), // the records of a deleted index are checked like any others, but not written
		FromPartitions: m.FromPartitions, MaxBytes: r.MaxBytes,
		Partitioner: m.Partitioner,
	}, appliedOffsets)
	var mu sync.Mutex // guards mover and r.offsets
	locked := func(fn func(logrecord.Record) error) func(logrecord.Record) error {
		return func(rec logrecord.Record) error {
			mu.Lock()
			defer mu.Unlock()
			return fn(rec)
		}
	}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(8)
	for i := range m.FromPartitions {
		at := func(topic string) logrecord.TopicPartition {
			return logrecord.TopicPartition{Topic: topic, Partition: i}
		}
		read := func(tp logrecord.TopicPartition, start, least int64, fn func(logrecord.Record) error) {
			g.Go(func() error {
				reader, err := kafka.NewReader(r.log)
				if err != nil {
					return err
				}
				defer reader.Close()
				end, err := reader.ReadPast(gctx, tp, start, least, locked(fn))
				if err == nil && tp.Topic == from.Process {
					mu.Lock()
					defer mu.Unlock()
					r.offsets[tp] = max(end, start) // processors forward only the records from here on, which were not copied
				}
				return err
			})
		}
		mu.Lock()
		begin := r.offsets[process[i]]
		mu.Unlock()
		read(at(from.State), kafka.OffsetBeginning, settled[process[i]].StateEnd, mover.State)
		read(at(from.Storage), appliedOffsets[i].Next, settled[process[i]].StorageEnd, mover.Change)
		read(process[i], begin, ends[process[i]]+1, mover.Process)
	}
	if err := g.Wait(); err != nil {
		return nil, engine.Moved{}, fmt.Errorf("read Concern %s: %w", m.Concern, err)
	}
	for _, tp := range process {
		if err := mover.Check(tp.Partition, settled[tp]); err != nil {
			return nil, engine.Moved{}, err
		}
	}
	out, moved, err := mover.Records()
	if err != nil {
		return nil, moved, err
	}
	c, err := topology.ConcernOf(config, m.Concern)
	if err != nil {
		c = topology.DeletedIndex(config, m.Concern)
	}
	retired := c.GetRetired()[len(c.GetRetired())-1] // the plan has added the old generation, but could not know its ends
	retired.StorageEnds, retired.TimeMs = mover.StorageEnds(), time.Now().UnixMilli()
	retired.CutNumber = cutNumber
	var final []engine.Settled
	for _, tp := range process {
		retired.ProcessEnds = append(retired.ProcessEnds, r.offsets[tp])
		final = append(final, settled[tp])
	}
	return &concernMove{mover, out, mover.Report(final)}, moved, nil
}

func (r *Change) topicsOf(name string, generation uint32) engine.Topics {
	return engine.Topics{
		Process: r.old.Of(name, topology.KindProcess, generation), State: r.old.Of(name, topology.KindState, generation),
		Storage: r.old.Of(name, topology.KindStorage, generation), DeadLetter: r.old.DeadLetterTopic(name),
	}
}

func (r *Change) since() time.Duration { return time.Since(r.start).Round(time.Millisecond) }

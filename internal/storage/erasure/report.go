package erasure

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// slack is added to every lifetime. It covers the intervals of the periodic tasks that delete data, and the
// hour for which the topics of a retired generation are kept.
const slack = 2 * time.Hour

// unlimited is the lifetime of the records in a topic that is never trimmed.
const unlimited time.Duration = -1

// State reports whether a store still has data from before an erasure.
type State string

// The states of a store.
const (
	// Gone means that the store has nothing from before the erasure.
	Gone State = "gone"
	// Pending means that the store still has such data, and its deadline has not passed.
	Pending State = "pending"
	// Overdue means that the store still has such data, although its deadline has passed.
	Overdue State = "overdue"
)

// Store is a place in which data stays until it expires.
type Store struct {
	Name  string
	State State
	// Deadline is the time by which the data expires. It is zero if State is Gone.
	Deadline time.Time
}

// Report describes the progress of an erasure.
type Report struct {
	// ID identifies the erasure's entry in the audit log. It is empty after a dry run.
	ID string
	// Time is the time of the erasure. No copy of the instances' data was made after it.
	Time   time.Time
	Stores []Store
	// Deadline is the latest deadline of any store. It is zero if the erasure is complete.
	Deadline time.Time
}

// These strings form the outcome that a successful erasure writes to the audit log. The outcome begins with
// outcomeDone. If earlier audit entries contain an erased key, it ends with outcomeMention and the ID of the
// last such entry, which must expire before the erasure is complete.
const (
	outcomeDone    = "done"
	outcomeMention = "; waits for audit entry "
)

func outcomeOf(deadline time.Time, mention *rkcyv1.Operation) string {
	outcome := outcomeDone + "; complete by " + deadline.UTC().Format(time.RFC3339)
	if mention != nil {
		outcome += outcomeMention + mention.GetId()
	}
	return outcome
}

// Check reports the progress of the erasure that has the given ID in the audit log.
func Check(ctx context.Context, cfg Config, id string) (Report, error) {
	parsed, err := uuid.Parse(id)
	if err != nil || parsed.Version() != 7 {
		return Report{}, txn.Errorf(errcode.InvalidArgument,
			`%q is not the ID of an audit entry; use the ID that "instance erase" printed`, id)
	}
	p, err := open(ctx, cfg)
	if err != nil {
		return Report{}, err
	}
	defer p.admin.Close()
	var op *rkcyv1.Operation
	i := slices.IndexFunc(p.state.Operations, func(op *rkcyv1.Operation) bool { return op.GetId() == parsed.String() })
	if i >= 0 {
		op = p.state.Operations[i]
	}
	at := time.UnixMilli(op.GetTimeMs())
	switch created := txn.ID(parsed).Time(); {
	case op == nil && p.Now().Sub(created) > registry.AuditRetention: // the audit entry has expired, so take the time from its UUIDv7
		at = created
	case op.GetAction() != action:
		return Report{}, txn.Errorf(errcode.NotFound,
			`the audit log has no erasure with the ID %s; see "platform show --audit", or run "instance erase" again`, id)
	case !strings.HasPrefix(op.GetOutcome(), outcomeDone):
		return Report{}, txn.Errorf(errcode.FailedPrecondition, `erasure %s did not finish; run "instance erase" again`, id)
	}
	if err := p.checkNotUndone(ctx); err != nil {
		return Report{}, err
	}
	r, err := p.report(ctx, at, lastAwaited(p.state.Operations[:i+1]))
	r.ID = id
	return r, err
}

// lastAwaited returns the latest entry in ops that must expire before one of the erasures in ops is complete,
// or nil if there is none. An erasure waits for the last audit entry that contains an erased key, and records
// the ID of that entry in its outcome, after outcomeMention.
func lastAwaited(ops []*rkcyv1.Operation) *rkcyv1.Operation {
	awaited := map[string]bool{}
	for _, op := range slices.Backward(ops) {
		if awaited[op.GetId()] {
			return op
		}
		if _, id, ok := strings.Cut(op.GetOutcome(), outcomeMention); ok && op.GetAction() == action {
			awaited[id] = true
		}
	}
	return nil
}

// report finds the stores that have data from before the given time. mention is the last audit entry that
// contains a key, or nil. It returns an error if a store would keep such data forever.
func (p *platform) report(ctx context.Context, at time.Time, mention *rkcyv1.Operation) (Report, error) {
	r, now := Report{Time: at}, p.Now()
	add := func(name string, remains bool, expiry time.Time) {
		s := Store{Name: name, State: Gone}
		if remains {
			s.State, s.Deadline = Pending, expiry.Add(slack)
		}
		if remains && now.After(s.Deadline) {
			s.State = Overdue
		}
		r.Stores = append(r.Stores, s)
		if s.Deadline.After(r.Deadline) {
			r.Deadline = s.Deadline
		}
	}
	topics, err := p.admin.Topics(ctx)
	if err != nil {
		return Report{}, err
	}
	// The first call only selects the topics whose settings are needed. If those may not be read, ours are assumed.
	own := slices.Collect(maps.Keys(topicLifetimes(p.published, slices.Collect(maps.Keys(topics)), nil)))
	settings, err := p.admin.TopicConfigs(ctx, own)
	if err != nil && !kafka.IsDenied(err) {
		return Report{}, err
	}
	lifetimes := topicLifetimes(p.published, own, settings)
	var tps []logrecord.TopicPartition
	for topic := range lifetimes {
		tps = append(tps, logrecord.Partitions(topic, int32(topics[topic]))...)
	}
	lows, err := p.admin.LowWatermarks(ctx, tps)
	if err != nil {
		return Report{}, err
	}
	since, err := p.admin.OffsetsSince(ctx, tps, at)
	if err != nil {
		return Report{}, err
	}
	old := map[string]bool{}
	for _, tp := range tps { // a partition has older records if it starts before the first one since the erasure
		old[tp.Topic] = old[tp.Topic] || lows[tp] < since[tp]
	}
	var kept []string
	for _, topic := range slices.Sorted(maps.Keys(lifetimes)) {
		if old[topic] && lifetimes[topic] == unlimited {
			kept = append(kept, topic)
		}
		add("topic "+topic, old[topic], at.Add(lifetimes[topic]))
	}
	if len(kept) > 0 {
		return Report{}, txn.Errorf(errcode.FailedPrecondition,
			`the records of %s are kept forever; set a finite retention in the platform file, and run "platform update"`,
			strings.Join(kept, ", "))
	}
	err = p.eachTarget(func(name string, t *pg.Target) error {
		records, err := pg.Eraser{Target: t}.Before(ctx, at)
		add("idempotency records in "+name, records, at.Add(topology.IdempotencyWindow(p.published)))
		return err
	})
	add("audit log", mention != nil, time.UnixMilli(mention.GetTimeMs()).Add(registry.AuditRetention+registry.SnapshotInterval))
	return r, err
}

// topicLifetimes returns, for each existing topic that can hold application data, how long a record can
// stay readable. The durations do not include the safety margin (see slack). settings holds the topics' actual settings,
// where known, because the brokers may have refused ours.
func topicLifetimes(config *rkcyv1.PlatformConfig, existing []string, settings map[string]map[string]string) map[string]time.Duration {
	period := func(ms int64) time.Duration {
		if ms <= 0 {
			return unlimited
		}
		return time.Duration(ms) * time.Millisecond
	}
	// The brokers delete a segment when its last record has expired.
	expiring := map[string]time.Duration{}
	for _, spec := range topology.Topics(config) {
		expiring[spec.Name] = period(topology.RetentionMs(config, spec.Name))
		segmentMs := cmp.Or(settings[spec.Name][kafka.SettingSegmentMs], spec.Config[kafka.SettingSegmentMs])
		if roll, err := strconv.ParseInt(segmentMs, 10, 64); err == nil && expiring[spec.Name] != unlimited {
			expiring[spec.Name] += period(roll)
		}
	}
	lifetimes := map[string]time.Duration{}
	for _, topic := range existing {
		platform, environment, concern, kind, _, ok := topology.ParseTopic(topic)
		if !ok || platform != config.GetName() || environment != config.GetEnvironment() { // an event topic has any name
			if lifetime, isEventTopic := expiring[topic]; isEventTopic {
				lifetimes[topic] = lifetime
			}
			continue
		}
		if strings.HasPrefix(string(kind), string(topology.KindProbe)) {
			continue // it has only random bytes
		}
		c, _ := topology.ConcernOf(config, concern) // nil for the platform's own topics
		if deleted := topology.DeletedIndex(config, concern); deleted != nil {
			if kind == topology.KindDeadLetter {
				continue // it was empty when the index was deleted
			}
			c = deleted
		}
		switch kind {
		case topology.KindCut, topology.KindConfig, topology.KindSlot: // they have no data of instances
		case topology.KindProcess:
			lifetimes[topic] = period(topology.ProcessRetentionMs(c))
		case topology.KindStorage:
			lifetimes[topic] = period(c.GetStorageRetentionMs())
		case topology.KindState: // see engine.SnapshotInterval
			lifetimes[topic] = 2 * engine.SnapshotInterval
		case topology.KindJournal: // maintenance trims it up to the checkpoints, so the slack suffices
			lifetimes[topic] = 0
		case topology.KindPlatform:
			lifetimes[topic] = registry.SnapshotInterval
		// The source topic still exists after the last source has been removed from the configuration.
		// topology.Topics then omits it, so the expiring map has no entry for it, and its lifetime is computed
		// from its retention.
		case topology.KindSource:
			lifetimes[topic] = cmp.Or(expiring[topic], 2*period(topology.RetentionMs(config, topic)))
		default:
			lifetimes[topic] = cmp.Or(expiring[topic], unlimited)
		}
	}
	return lifetimes
}

package rollout

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckMessageLimit returns a FailedPrecondition error if the brokers do not accept messages as large as
// p requires. It uses a temporary topic. If the result is inconclusive, it logs a warning and returns nil.
func CheckMessageLimit(ctx context.Context, log kafka.Config, p *rkcyv1.PlatformConfig) error {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	limit := topology.MessageBytes(p)
	topic := topology.NewNames(p).Of(topology.ReservedConcern,
		topology.KindProbe+topology.Kind(strings.ToLower(rand.Text()[:8])), topology.FirstGeneration)
	switch err := admin.ProbeMessageLimit(ctx, topic, int(p.GetReplicationFactor()), limit); {
	case errors.Is(err, kafka.ErrLowerLimit):
		return txn.Errorf(errcode.FailedPrecondition,
			"kafka.max_message_bytes is %d, but %w; set it to their limit in the platform file, such as 1MiB; nothing was changed",
			limit, err)
	case err != nil:
		log.WithDefaults().Logger.Warn("cannot check that the brokers accept messages of kafka.max_message_bytes",
			"bytes", limit, "error", err)
	}
	return nil
}

// RaiseMessageLimit raises the message limit of p's existing topics to that of p. It leaves a higher limit
// unchanged, because a concurrent update may be about to publish it.
func RaiseMessageLimit(ctx context.Context, log kafka.Config, p *rkcyv1.PlatformConfig) error {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	existing, err := admin.Topics(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	var topics []string
	for _, spec := range topology.Topics(p) {
		topics = append(topics, spec.Name)
	}
	configs, err := admin.TopicConfigs(ctx, slices.DeleteFunc(topics, func(topic string) bool {
		_, exists := existing[topic]
		return !exists
	}))
	if err != nil {
		return kafka.Unavailable(err)
	}
	settings, want := map[string]map[string]string{}, topology.MessageBytes(p)
	for topic, config := range configs {
		if have, err := strconv.Atoi(config[kafka.SettingMessageBytes]); err != nil || have < want {
			settings[topic] = map[string]string{kafka.SettingMessageBytes: strconv.Itoa(want)}
		}
	}
	if err := admin.AlterTopics(ctx, settings); err != nil {
		return kafka.Unavailable(err)
	}
	return nil
}

// prepareMessageLimit does the work that must precede the publication of a message size limit. It checks
// that the brokers accept the limit. For a lower limit, it also checks that all processes are stopped and
// that their unfinished work fits. Otherwise it raises the limit of the topics now, and removes that
// setting from settings, the per-topic changes that the caller applies after publishing.
//
// The caller must call recheck just before it publishes. When the limit is being lowered, recheck fails if
// a process has started in the meantime.
func (u *Update) prepareMessageLimit(
	ctx context.Context, admin *kafka.Admin, settings map[string]map[string]string,
) (recheck func() error, err error) {
	have, want := topology.MessageBytes(u.Current.GetConfig()), topology.MessageBytes(u.Wanted)
	recheck = func() error { return nil }
	repair := slices.ContainsFunc(u.Actions, func(a Action) bool {
		return a.Kind == ActionAlterTopic && a.Topic.Config[kafka.SettingMessageBytes] != ""
	})
	if u.Current != nil && have == want && !repair {
		return recheck, nil
	}
	if err := CheckMessageLimit(ctx, u.log, u.Wanted); err != nil || u.Current == nil {
		return recheck, err
	}
	if want < have {
		if recheck, err = checkStopped(ctx, admin, topology.NewNames(u.Wanted)); err != nil {
			return nil, err
		}
		return recheck, u.checkLowerLimit(ctx, admin)
	}
	for topic, config := range settings {
		delete(config, kafka.SettingMessageBytes)
		if len(config) == 0 {
			delete(settings, topic)
		}
	}
	// Processes use a higher limit as soon as it is published, so the topics need it first.
	return recheck, RaiseMessageLimit(ctx, u.log, u.Wanted)
}

// checkStopped returns a FailedPrecondition error if any process of the platform is running. The returned
// function, recheck, repeats that check. It also returns an Aborted error if the platform topic has grown
// since the first check, because a process may then have started and stopped in between.
func checkStopped(ctx context.Context, admin *kafka.Admin, names topology.Names) (recheck func() error, err error) {
	platform := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	check := func() (end int64, err error) {
		ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{platform})
		if err != nil {
			return 0, kafka.Unavailable(err)
		}
		alive, err := registry.Alive(ctx, admin, names)
		if len(alive) > 0 {
			err = txn.Errorf(errcode.FailedPrecondition,
				"kafka.max_message_bytes cannot be lowered while processes are still running; "+
					"stop all %d of them first; nothing was changed", len(alive))
		}
		return ends[platform], err
	}
	before, err := check()
	return func() error {
		after, err := check()
		if err == nil && after != before { // every process announces itself in the platform topic
			err = txn.Errorf(errcode.Aborted,
				"kafka.max_message_bytes was not lowered, because a process or another command used the platform meanwhile; "+
					"nothing was changed, so try again")
		}
		return err
	}, err
}

// checkLowerLimit returns a FailedPrecondition error unless the stopped processes can finish all work in the
// log under the wanted message limit. A committed record that can no longer be written would stop its
// partition forever.
func (u *Update) checkLowerLimit(ctx context.Context, admin *kafka.Admin) error {
	current := u.Current.GetConfig()
	names := topology.NewNames(current)
	topics, err := admin.Topics(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	s := &sizeScan{
		log: u.log, names: names, messageBytes: topology.MessageBytes(u.Wanted),
		tails: map[engine.JournalPosition]*engine.Tail{},
	}
	s.reader, err = kafka.NewReader(u.log)
	if err != nil {
		return err
	}
	defer s.reader.Close()
	s.producer, err = kafka.NewProducer(u.log)
	if err != nil {
		return err
	}
	defer s.producer.Close()
	for _, c := range current.GetConcerns() {
		for i := range c.GetPartitions() {
			if err := s.partition(ctx, c, nil, i); err != nil {
				return err
			}
		}
		for _, r := range c.GetRetired() {
			if _, exists := topics[names.Of(c.GetName(), topology.KindProcess, r.GetGeneration())]; !exists {
				continue // maintenance has deleted the generation
			}
			for i := range r.GetPartitions() {
				if err := s.partition(ctx, c, r, i); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// sizeScan searches the unfinished work of a stopped platform for records that are too large for a new
// message limit.
type sizeScan struct {
	log          kafka.Config
	names        topology.Names
	messageBytes int
	reader       *kafka.Reader
	// producer appends the seals of the journals' last writers.
	producer *kafka.Producer
	// tails holds the journal tails that have been checked.
	tails map[engine.JournalPosition]*engine.Tail
}

// partition checks the records that the next owner of a process partition would read. retired is nil for
// the current generation.
func (s *sizeScan) partition(ctx context.Context, c *rkcyv1.ConcernConfig, retired *rkcyv1.RetiredGeneration, partition int32) error {
	generation := c.GetGeneration()
	if retired != nil {
		generation = retired.GetGeneration()
	}
	of := func(kind topology.Kind) logrecord.TopicPartition {
		return logrecord.TopicPartition{Topic: s.names.Of(c.GetName(), kind, generation), Partition: partition}
	}
	process, state := of(topology.KindProcess), of(topology.KindState)
	var checkpoint engine.Checkpoint
	live := statelog.New(process)
	states := statelog.NewReader(live)
	apply := func(r logrecord.Record) error {
		if string(r.Key) == engine.CheckpointKey {
			return checkpoint.Read(r)
		}
		m := &rkcyv1.StateRecord{}
		if err := proto.Unmarshal(r.Value, m); err != nil {
			return txn.Errorf(errcode.DataLoss, "%s[%d] has an invalid state record: %w", r.Topic, r.Partition, err)
		}
		if retired == nil { // otherwise the state has moved to the next generation
			states.Apply(string(r.Key), r.Sequence, m)
		}
		return nil
	}
	if _, err := s.reader.ReadTo(ctx, state, kafka.OffsetBeginning, apply); err != nil {
		return err
	}
	tail, err := s.tail(ctx, checkpoint.TailStart())
	if err != nil {
		return err
	}
	// The state topic is complete only up to its checkpoint. The journal has the rest.
	for _, r := range tail.State {
		if r.Topic == state.Topic && r.Partition == partition {
			if err := apply(r); err != nil {
				return err
			}
		}
	}
	for _, key := range live.Keys() {
		m := live.Get(key)
		if v := m.GetSuspendedVisit(); v != nil {
			if err := s.checkVisit(state, v.GetVisit(), v.GetCall() != nil); err != nil {
				return err
			}
		}
		if err := s.checkRecord(state, len(key)+proto.Size(m)); err != nil {
			return err
		}
	}
	next := checkpoint.Follow(process, of(topology.KindStorage), tail, nil).Next
	if ends := retired.GetProcessEnds(); int(partition) < len(ends) { // the repartitioning has moved the earlier records
		next = max(next, ends[partition])
	}
	_, err = s.reader.ReadTo(ctx, process, next, func(r logrecord.Record) error {
		if v := visitOf(r); v != nil && !isRequest(v) {
			if err := s.checkVisit(process, v, false); err != nil {
				return err
			}
		} else if v != nil && retired == nil {
			// The size of a new request does not matter, because the processor rejects it if it is too large.
			// A partition of a retired generation must forward the request instead, so there it is checked.
			return nil
		}
		return s.checkRecord(process, len(r.Key)+len(r.Value))
	})
	return err
}

// tail seals the writer of a journal, and returns its commits from the given position on. It checks the
// effects of those commits, which the next owner will send again.
func (s *sizeScan) tail(ctx context.Context, at engine.JournalPosition) (*engine.Tail, error) {
	if t := s.tails[at]; t != nil {
		return t, nil
	}
	t := engine.NewTail(at.From)
	if at.Writer != 0 {
		if err := journal.Read(ctx, s.log, s.producer, at.Journal, at.Writer, at.From, t.Add); err != nil {
			return nil, err
		}
	}
	for _, m := range t.Messages {
		if _, _, _, kind, _, _ := topology.ParseTopic(m.Topic); kind != topology.KindProcess {
			continue
		}
		for _, r := range m.Split() {
			if v := visitOf(r); v != nil {
				if err := s.checkVisit(at.Journal, v, false); err != nil {
					return nil, err
				}
			}
		}
	}
	for _, list := range [][]logrecord.Record{t.State, t.Changes, t.Messages, t.Responses} {
		for _, r := range list {
			if err := s.checkRecord(at.Journal, len(r.Key)+len(r.Value)); err != nil {
				return nil, err
			}
		}
	}
	s.tails[at] = t
	return t, nil
}

// checkVisit returns an error if a visit found in tp is too large to continue under the new message limit, or
// belongs to a running saga. The parameter named called is true if the visit may have made an external call.
func (s *sizeScan) checkVisit(tp logrecord.TopicPartition, v *rkcyv1.Visit, called bool) error {
	// Reject a running saga whatever its size. It may already have written an instance that is too large for
	// the new limit, and its compensation could then not write that instance again.
	if txnstate.IsSaga(v.GetTxn()) && (called || txnstate.HasEffects(v)) {
		id, _ := txnstate.IDFromBytes(v.GetTxn().GetId()) // only for the message
		return txn.Errorf(errcode.FailedPrecondition,
			"kafka.max_message_bytes cannot be lowered while sagas are running: %s[%d] has saga %s, "+
				"which could then be impossible to undo; "+
				"start the processes, let the sagas end or cancel them (see \"txn list\"), and stop them again; nothing was changed",
			tp.Topic, tp.Partition, id)
	}
	return s.check(tp, proto.Size(v), txnlimit.RecordBytes(s.messageBytes))
}

// checkRecord returns an error if a record in tp is too large to be written again.
func (s *sizeScan) checkRecord(tp logrecord.TopicPartition, size int) error {
	return s.check(tp, size, txnlimit.InputBytes(s.messageBytes))
}

func (s *sizeScan) check(tp logrecord.TopicPartition, size, limit int) error {
	if size <= limit {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"kafka.max_message_bytes cannot be lowered to %d: %s[%d] has unfinished work with a record of %d bytes, "+
			"and at most %d would be allowed; "+
			"start the processes, let that transaction end or cancel it (see \"txn list\"), and stop them again; nothing was changed",
		s.messageBytes, tp.Topic, tp.Partition, size, limit)
}

// visitOf returns the visit in a process record, or nil if it has none.
func visitOf(r logrecord.Record) *rkcyv1.Visit {
	m := &rkcyv1.ProcessRecord{}
	if proto.Unmarshal(r.Value, m) != nil {
		return nil
	}
	return m.GetVisit()
}

// isRequest reports whether a visit belongs to a new request that a processor can still reject safely: its
// transaction has no calls, locks or effects yet, and is not asynchronous, delayed or redriven, so a
// caller is waiting and can retry it.
func isRequest(v *rkcyv1.Visit) bool {
	return len(v.GetSteps()) == 0 && txnstate.CanShed(v) && !txnstate.IsAccepted(v)
}

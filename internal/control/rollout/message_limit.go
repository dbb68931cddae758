package rollout

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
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
	topic := topology.NewNames(p).Of(topology.ReservedConcern, topology.Kind("probe-"+strings.ToLower(rand.Text()[:8])), topology.FirstGeneration)
	switch err := admin.ProbeMessageLimit(ctx, topic, int(p.GetReplicationFactor()), limit); {
	case errors.Is(err, kafka.ErrLowerLimit):
		return txn.Errorf(errcode.FailedPrecondition,
			"kafka.max_message_bytes is %d, but %w; set it to their limit in the platform file, such as 1MiB; nothing was changed", limit, err)
	case err != nil:
		log.WithDefaults().Logger.Warn("cannot check that the brokers accept messages of kafka.max_message_bytes", "bytes", limit, "error", err)
	}
	return nil
}

// prepareMessageLimit does the work that must precede the publication of a new message limit.
func (u *Update) prepareMessageLimit(ctx context.Context, admin *kafka.Admin) error {
	have, want := topology.MessageBytes(u.Current.GetConfig()), topology.MessageBytes(u.Wanted)
	if u.Current != nil && have == want {
		return nil
	}
	if err := CheckMessageLimit(ctx, u.log, u.Wanted); err != nil || u.Current == nil {
		return err
	}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return registry.Unavailable(err)
	}
	if want < have {
		return u.checkLowerLimit(ctx, admin, topics)
	}
	// Processes use a higher limit as soon as it is published, so the topics need it first.
	settings, names := map[string]map[string]string{}, topology.NewNames(u.Wanted)
	raise := func(topic string) {
		if _, exists := topics[topic]; exists {
			settings[topic] = map[string]string{kafka.SettingMessageBytes: strconv.Itoa(want)}
		}
	}
	for _, spec := range topology.Topics(u.Wanted) {
		raise(spec.Name)
	}
	for _, c := range u.Wanted.GetConcerns() {
		for _, r := range c.GetRetired() { // a worker that has only retired partitions commits to one of their journals
			raise(names.Of(c.GetName(), topology.KindJournal, r.GetGeneration()))
		}
	}
	if err := admin.AlterTopics(ctx, settings); err != nil {
		return registry.Unavailable(err)
	}
	return nil
}

// checkLowerLimit returns a FailedPrecondition error unless all processes are stopped, and they can finish
// all work in the log under the wanted message limit. A committed record that can no longer be written
// would stop its partition forever.
func (u *Update) checkLowerLimit(ctx context.Context, admin *kafka.Admin, topics map[string]int) error {
	current := u.Current.GetConfig()
	names := topology.NewNames(current)
	alive, err := registry.Alive(ctx, admin, names)
	if err != nil {
		return err
	}
	if len(alive) > 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"kafka.max_message_bytes cannot be lowered while processes are still running; stop all %d of them first; nothing was changed", len(alive))
	}
	s := &sizeScan{log: u.log, names: names, messageBytes: topology.MessageBytes(u.Wanted), tails: map[engine.JournalPosition]*engine.Tail{}}
	if s.reader, err = kafka.NewReader(u.log); err != nil {
		return err
	}
	defer s.reader.Close()
	if s.producer, err = kafka.NewProducer(u.log); err != nil {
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
	of := func(kind topology.Kind) record.TopicPartition {
		return record.TopicPartition{Topic: s.names.Of(c.GetName(), kind, generation), Partition: partition}
	}
	process, state := of(topology.KindProcess), of(topology.KindState)
	var checkpoint engine.Checkpoint
	live := statelog.New(process)
	states := statelog.NewReader(live)
	apply := func(r record.Record) error {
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
	for _, r := range tail.State {
		if r.Topic == state.Topic && r.Partition == partition {
			if err := apply(r); err != nil {
				return err
			}
		}
	}
	for _, key := range live.Keys() {
		if err := s.check(state, len(key)+proto.Size(live.Get(key))); err != nil {
			return err
		}
	}
	next := checkpoint.Follow(process, of(topology.KindStorage), tail, nil).Next
	if ends := retired.GetProcessEnds(); int(partition) < len(ends) {
		next = max(next, ends[partition])
	}
	_, err = s.reader.ReadTo(ctx, process, next, func(r record.Record) error {
		// A processor rejects an oversized request, but a retired partition would have to forward it.
		if err := s.check(process, len(r.Key)+len(r.Value)); err != nil && (retired != nil || !isRequest(r.Value)) {
			return err
		}
		return nil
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
	for _, list := range [][]record.Record{t.State, t.Changes, t.Messages, t.Responses} {
		for _, r := range list {
			if err := s.check(at.Journal, len(r.Key)+len(r.Value)); err != nil {
				return nil, err
			}
		}
	}
	s.tails[at] = t
	return t, nil
}

// check returns an error if a record in tp is too large.
func (s *sizeScan) check(tp record.TopicPartition, size int) error {
	limit := txnplan.InputBytes(s.messageBytes)
	if size <= limit {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"kafka.max_message_bytes cannot be lowered to %d: %s[%d] has unfinished work with a record of %d bytes, and at most %d would be allowed; "+
			"start the processes, let that transaction end or cancel it (see \"txn list\"), and stop them again; nothing was changed",
		s.messageBytes, tp.Topic, tp.Partition, size, limit)
}

// isRequest reports whether a process record is a visit of a transaction that has had no effect yet.
func isRequest(value []byte) bool {
	r := &rkcyv1.ProcessRecord{}
	if proto.Unmarshal(value, r) != nil {
		return false
	}
	v := r.GetVisit()
	return v != nil && len(v.GetResults())+len(v.GetParticipants()) == 0
}

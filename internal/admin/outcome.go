package admin

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// outcome records how the attempts of one transaction ended. The zero value knows nothing.
type outcome struct {
	// abortedThrough is the highest attempt that is known to have ended without effect. An attempt
	// starts only after the previous one has ended, so the same holds for all lower ones.
	abortedThrough uint32
	// committed is the attempt that committed, or 0, and cut the value for its markers.
	committed uint32
	cut       uint64
	// final is the response that ended the transaction, or nil.
	final *rkcyv1.Response
}

// outcomeOf derives an outcome from the recorded responses of one transaction.
//
// A success is always final. An error need not be: a late copy of the request is rejected under the same
// id, as attempt 1, even if the original commits. So an error counts only if it shows that it comes from the real run.
func outcomeOf(responses []*rkcyv1.Response) (o outcome) {
	for _, r := range responses {
		saga := r.GetError().GetDetails()[errdetail.Saga]
		switch {
		case len(r.GetOriginalTxnId()) > 0 || r.GetAttempts() == 0 || saga == errdetail.SagaStuck:
			// A retry of another transaction never runs, and a stuck saga has not ended.
		case r.GetError() == nil:
			return outcome{abortedThrough: r.GetAttempts() - 1, committed: r.GetAttempts(), cut: r.GetReadEpoch(), final: r}
		case r.GetAbortedLocks():
			o.abortedThrough, o.final = max(o.abortedThrough, r.GetAttempts()), r
		case r.GetAttempts() > 1 || saga != "":
			o.abortedThrough, o.final = max(o.abortedThrough, r.GetAttempts()-1), r
		}
	}
	return o
}

// marker returns the marker for a lock of the given attempt, or nil if that attempt's end is unknown.
func (o outcome) marker(id txn.ID, attempt uint32) *rkcyv1.Marker {
	switch {
	case attempt <= o.abortedThrough:
		return &rkcyv1.Marker{TxnId: id[:], Attempt: attempt}
	case attempt == o.committed:
		return &rkcyv1.Marker{TxnId: id[:], Attempt: attempt, Commit: true, ReadEpoch: o.cut}
	}
	return nil
}

// logSearch reads the records that show how transactions ended.
type logSearch struct {
	*Service
	admin *kafka.Admin
}

func (s *Service) newLogSearch() (logSearch, error) {
	admin, err := kafka.NewAdmin(s.Log)
	return logSearch{s, admin}, err
}

// partitions returns all partitions of one kind of topic, over all Concerns.
func (l logSearch) partitions(topic func(concern string) string) (tps []record.TopicPartition) {
	for _, c := range l.Router.Config().GetConcerns() {
		tps = append(tps, partitionsOf(topic(c.GetName()), c.GetPartitions())...)
	}
	return tps
}

func (l logSearch) responsePartitions() []record.TopicPartition {
	return partitionsOf(l.Router.Names().ResponseTopic(), l.Router.Config().GetEdgeSlots())
}

// read passes each record since a time to visit.
func (l logSearch) read(ctx context.Context, tps []record.TopicPartition, since time.Time, visit func(*record.Record) error) error {
	from, err := l.admin.OffsetsSince(ctx, tps, since)
	if err != nil {
		return unavailable(err)
	}
	until, err := l.admin.EndOffsets(ctx, tps)
	if err != nil {
		return unavailable(err)
	}
	err = l.Log.Live(ctx, from, until, func(batch []record.Record) error {
		for i := range batch {
			if err := visit(&batch[i]); err != nil {
				return fmt.Errorf("%s[%d]@%d: %w", batch[i].Topic, batch[i].Partition, batch[i].Offset, err)
			}
		}
		return nil
	})
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return unavailable(err)
	}
	return nil
}

// loggedResponses returns the responses to the given transactions that the response topic has since a time.
func (l logSearch) loggedResponses(ctx context.Context, ids []txn.ID, since time.Time) (map[txn.ID][]*rkcyv1.Response, error) {
	found := map[txn.ID][]*rkcyv1.Response{}
	for _, id := range ids {
		found[id] = nil
	}
	return found, l.read(ctx, l.responsePartitions(), since, func(r *record.Record) error {
		if len(r.Key) != len(txn.ID{}) {
			return nil
		}
		id := txn.ID(r.Key)
		if _, wanted := found[id]; !wanted {
			return nil
		}
		response := &rkcyv1.Response{}
		found[id] = append(found[id], response)
		return proto.Unmarshal(r.Value, response)
	})
}

// addHistory adds the responses in the history, unless the given ones already show a commit. It must be
// called after the topic was read, because responses move from the topic to the history.
func (l logSearch) addHistory(ctx context.Context, id txn.ID, responses []*rkcyv1.Response) ([]*rkcyv1.Response, error) {
	if l.History == nil || outcomeOf(responses).committed > 0 {
		return responses, nil
	}
	older, err := l.History.Responses(ctx, id)
	return append(responses, older...), err
}

// responsesRetained reports whether the response topic still reaches back to the submission of a transaction.
func (l logSearch) responsesRetained(ctx context.Context, id txn.ID) (bool, error) {
	tps := l.responsePartitions()
	since, err := l.admin.OffsetsSince(ctx, tps, id.Time().Add(-clockSkew))
	if err != nil {
		return false, unavailable(err)
	}
	low, err := l.admin.LowWatermarks(ctx, tps)
	if err != nil {
		return false, unavailable(err)
	}
	return !slices.ContainsFunc(tps, func(tp record.TopicPartition) bool { return low[tp] > 0 && since[tp] <= low[tp] }), nil
}

// findChange returns a change that a transaction committed and its place, or nil.
func (l logSearch) findChange(ctx context.Context, id txn.ID) (change *rkcyv1.Change, place string, err error) {
	err = l.read(ctx, l.partitions(l.Router.Names().StorageTopic), id.Time().Add(-clockSkew), func(r *record.Record) error {
		if change != nil || !bytes.Contains(r.Value, id[:]) {
			return nil
		}
		c := &rkcyv1.Change{}
		err := proto.Unmarshal(r.Value, c)
		if bytes.Equal(c.GetTxnId(), id[:]) {
			change, place = c, fmt.Sprintf("%s[%d]@%d", r.Topic, r.Partition, r.Offset)
		}
		return err
	})
	return change, place, err
}

// catchUpTimeout bounds the wait in awaitProcessed.
const catchUpTimeout = 30 * time.Second

// awaitProcessed waits until the processors have committed an offset at or after the current end of each
// process partition. An offset is committed only after all effects of the records before it have arrived, so
// the state, storage and response topics then show those effects.
func (l logSearch) awaitProcessed(ctx context.Context, tps []record.TopicPartition) error {
	left, err := l.admin.EndOffsets(ctx, tps)
	if err != nil {
		return unavailable(err)
	}
	timeout := time.After(catchUpTimeout)
	for {
		committed, err := l.admin.GroupOffsets(ctx, l.Router.Names().ProcessGroup(), tps)
		if err != nil {
			return unavailable(err)
		}
		maps.DeleteFunc(left, func(tp record.TopicPartition, end int64) bool { return max(committed[tp], 0) >= end })
		if len(left) == 0 {
			return nil
		}
		select {
		case <-time.After(2 * pollPause):
		case <-ctx.Done():
			return unavailable(ctx.Err())
		case <-timeout:
			tp := tps[slices.IndexFunc(tps, func(tp record.TopicPartition) bool { return left[tp] > 0 })]
			return txn.Errorf(errcode.FailedPrecondition, "%s[%d] has not processed its backlog within %v, and the transaction may be in it; fix the problems that %s shows first",
				tp.Topic, tp.Partition, catchUpTimeout, l.command("status"))
		}
	}
}

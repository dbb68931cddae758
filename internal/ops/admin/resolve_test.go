package admin

import (
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// trimmedLog is a storage partition from which retention has deleted everything before the given time. Its oldest
// record has offset 1, and is followed by the record of interest.
type trimmedLog struct {
	logreader.Log
	oldest time.Time
	record logrecord.Record
}

func (*trimmedLog) at(offset int64) (logreader.Offsets, error) {
	return logreader.Offsets{{}: offset}, nil
}

func (*trimmedLog) Layout() *logreader.Layout { return logreader.NewLayout() }

func (l *trimmedLog) Applied(context.Context) (logreader.Offsets, error) { return l.at(3) }

func (l *trimmedLog) Start(context.Context, []logrecord.TopicPartition) (logreader.Offsets, error) {
	return l.at(1)
}

func (l *trimmedLog) End(context.Context, []logrecord.TopicPartition) (logreader.Offsets, error) {
	return l.at(3)
}

func (l *trimmedLog) Since(_ context.Context, _ []logrecord.TopicPartition, at time.Time) (logreader.Offsets, error) {
	if at.After(l.oldest) {
		return l.at(2)
	}
	return l.at(1)
}

func (l *trimmedLog) Read(_ context.Context, _, _ logreader.Offsets, fn func([]logrecord.Record) error) error {
	return fn([]logrecord.Record{l.record})
}

// A takeover writes a Pending record again with a new timestamp. If that counted as the saga's last progress, deleted
// changes would look as if they had never been written, and the operator would be told to abort a committed step.
func TestReplayedPendingRecordDoesNotProveRetention(t *testing.T) {
	const day = 24 * time.Hour
	id := txn.NewID()
	for progress, want := range map[time.Duration]bool{day: false, 3 * day: true} {
		v := &rkcyv1.Visit{
			Txn:  &rkcyv1.Transaction{Id: id[:], Mode: rkcyv1.Mode_MODE_SAGA},
			Saga: &rkcyv1.Saga{TimeMs: id.Time().Add(progress).UnixMilli()},
		}
		log := &trimmedLog{oldest: id.Time().Add(2 * day), record: logrecord.Record{
			Offset: 2, Time: id.Time().Add(4 * day),
			Value: marshal(t, &rkcyv1.Change{Pending: &rkcyv1.Pending{TxnId: id[:], Next: &rkcyv1.SuspendedVisit{Visit: v}}}),
		}}
		r := &resolution{
			service: New(Config{}).transactionAPI, log: &platformLog{reader: logreader.Reader{Log: log}}, id: id, saga: true,
		}
		if err := r.readStored(t.Context(), nil); err != nil || r.stored.pending != 1 || r.stored.retained != want {
			t.Errorf("last progress after %v: the evidence is %+v (%v), want retained = %v", progress, r.stored, err, want)
		}
	}
}

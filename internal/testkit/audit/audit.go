// Package audit provides helpers for tests that run a whole platform. They retry requests while the
// database is slow, and inspect the log at the end of a test.
package audit

import (
	"context"
	"fmt"
	"log"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IsSlowLoad reports whether a transaction was aborted, without effect, because loading an instance
// from the database timed out. That can happen on a busy machine.
func IsSlowLoad(err error) bool {
	return rpcstatus.Of(err).Code() == codes.Unavailable && strings.Contains(err.Error(), "the database is unavailable")
}

// IsShed reports whether flow control has refused a write, without effect, because the database has fallen behind. That
// too can happen on a busy machine.
func IsShed(err error) bool {
	return rpcstatus.Of(err).Code() == codes.ResourceExhausted && strings.Contains(err.Error(), "got no turn")
}

// Call calls a gRPC method, and repeats the call for up to a minute while it fails because the database is slow; see
// IsSlowLoad and IsShed. It is only for real programs, whose limit for a load a test cannot raise.
// Clients are not told why a load has failed, so it logs each repetition; the program's log has the cause.
func Call[In, Out any](ctx context.Context, call func(context.Context, In, ...grpc.CallOption) (Out, error), in In) (out Out, err error) {
	for end := time.Now().Add(time.Minute); ; time.Sleep(250 * time.Millisecond) {
		out, err = call(ctx, in)
		if slow := IsSlowLoad(err) || IsShed(err); !slow || time.Now().After(end) {
			return out, err
		}
		log.Printf("repeating a call of %T: %v", in, err)
	}
}

// ReadAll calls fn for every record of a topic, partition by partition, skipping duplicates and
// out-of-order records. The topic must not be a state topic, and must not have been truncated.
func ReadAll(ctx context.Context, cfg kafka.Config, topic string, partitions int32, fn func(logrecord.Record) error) error {
	sequences := make([]logrecord.Sequence, partitions)
	for p := range sequences {
		sequences[p].Begin(0)
	}
	return readAll(ctx, cfg, topic, partitions, func(r logrecord.Record) error {
		if !sequences[r.Partition].Take(&r) {
			return nil
		}
		return fn(r)
	})
}

func readAll(ctx context.Context, cfg kafka.Config, topic string, partitions int32, fn func(logrecord.Record) error) error {
	reader, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer reader.Close()
	for p := range partitions {
		if _, err := reader.ReadTo(ctx, logrecord.TopicPartition{Topic: topic, Partition: p}, kafka.OffsetBeginning, fn); err != nil {
			return fmt.Errorf("%s[%d]: %w", topic, p, err)
		}
	}
	return nil
}

// CheckVisited returns an error unless every change in a Concern's storage topic was made by a transaction that has a
// Visit or a LocalVisit in the same partition of the Concern's process topic, as with "routing: log". There must be at
// least one change. Transactions may still be running.
func CheckVisited(ctx context.Context, cfg kafka.Config, process, storage string, partitions int32) error {
	type visit struct {
		id        txn.ID
		partition int32
	}
	missing := map[visit]string{}
	err := ReadAll(ctx, cfg, storage, partitions, func(r logrecord.Record) error {
		c := &rkcyv1.Change{}
		err := proto.Unmarshal(r.Value, c)
		if err == nil && c.GetKey() != "" && c.GetTxnId() != nil {
			missing[visit{txn.ID(c.GetTxnId()), r.Partition}] = c.GetKey()
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		return fmt.Errorf("%s has no changes", storage)
	}
	err = readAll(ctx, cfg, process, partitions, func(r logrecord.Record) error {
		m := &rkcyv1.ProcessRecord{}
		err := proto.Unmarshal(r.Value, m)
		if v := m.GetVisit(); err == nil && v != nil && !v.GetCheckIdempotency() {
			delete(missing, visit{txn.ID(v.GetTxn().GetId()), r.Partition})
		}
		if v := m.GetLocalVisit(); err == nil && v != nil {
			delete(missing, visit{txn.ID(v.GetTxnId()), r.Partition})
		}
		return err
	})
	if err != nil {
		return err
	}
	for v, key := range missing {
		return fmt.Errorf("transaction %v has changed %q, but has no visit in %s[%d]; %d visits are missing",
			v.id, key, process, v.partition, len(missing))
	}
	return nil
}

// Lag returns the number of offsets in a process topic that the group has not committed yet. If it
// is 0, the effects of all records in the topic have been written to the log. To include direct requests, call
// kafkalog.Probe first.
func Lag(ctx context.Context, cfg kafka.Config, group, topic string, partitions int32) (int64, error) {
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	tps := make([]logrecord.TopicPartition, partitions)
	for p := range tps {
		tps[p] = logrecord.TopicPartition{Topic: topic, Partition: int32(p)}
	}
	done, err := admin.GroupOffsets(ctx, group, tps)
	if err != nil {
		return 0, err
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return 0, err
	}
	var n int64
	for _, tp := range tps {
		n += ends[tp] - max(done[tp], 0)
	}
	return n, nil
}

// OpenLock is a lock that has not been released, or a visit that is still waiting (for a lock, a timer, an
// external call or an operator), according to a state topic.
type OpenLock struct {
	TxnID txn.ID
	// Description has the position, the version and the content of the state record.
	Description string
}

// OpenLocks returns the locks and suspended visits in a state topic. There are none once all
// transactions have ended.
func OpenLocks(ctx context.Context, cfg kafka.Config, topic string, partitions int32) ([]OpenLock, error) {
	live, newest := make([]map[string]OpenLock, partitions), make([]order.State, partitions)
	for p := range live {
		live[p] = map[string]OpenLock{}
	}
	err := readAll(ctx, cfg, topic, partitions, func(r logrecord.Record) error {
		if !order.Replace(&newest[r.Partition], live[r.Partition], &r) || len(r.Value) == 0 {
			return nil
		}
		state := &rkcyv1.StateRecord{}
		if err := proto.Unmarshal(r.Value, state); err != nil {
			return err
		}
		var lock OpenLock
		switch {
		case state.GetLock() != nil:
			copy(lock.TxnID[:], state.GetLock().GetTxnId())
		case state.GetSuspendedVisit() != nil:
			copy(lock.TxnID[:], state.GetSuspendedVisit().GetVisit().GetTxn().GetId())
		default:
			return nil
		}
		lock.Description = fmt.Sprintf("%s[%d]@%d, version %#x: %v", r.Topic, r.Partition, r.Offset, r.Sequence, state)
		live[r.Partition][string(r.Key)] = lock
		return nil
	})
	var locks []OpenLock
	for _, l := range live {
		locks = slices.AppendSeq(locks, maps.Values(l))
	}
	return locks, err
}

// DistantCron returns a cron expression that does not fire within the next four months.
// Tests use it for schedules that they run by hand, even while they move the clock.
func DistantCron() string {
	return fmt.Sprintf("0 0 1 %d *", (int(time.Now().Month())+5)%12+1)
}

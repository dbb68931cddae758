package writer

import (
	"context"
	"errors"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrTrimmed is wrapped by the error for a database that is so far behind that the log no longer has
// the changes that it lacks.
var ErrTrimmed = errors.New("the log no longer has the changes that the database lacks")

// errShort is wrapped by the error for a log that ends before a database's position. A deposed leader
// can report a stale end, so unlike consistentcut.ErrDiverged, this is no proof of a loss.
var errShort = errors.New("the log is behind the database")

// restoreRemedy tells an operator how to replace a database that cannot catch up with the log.
const restoreRemedy = `restore a more recent backup to an empty database with "db restore"`

// shortChecks is the number of consecutive attempts, one second apart, that must find the log ending before the
// database's position before Check returns errShort.
const shortChecks = 3

// Check returns an error with errcode.FailedPrecondition if a database at the given position cannot
// continue with the published log: it belongs to another log, contains records that the log has
// lost, or needs records that the log has deleted (ErrTrimmed). Any other error means that the
// brokers did not respond. The position must have been read before the call.
func Check(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, at storageapi.Position) error {
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	return check(ctx, reader, config, at)
}

// Reported returns the frontier after all reports in the cut topic, starting from a database's position.
func Reported(
	ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, at storageapi.Position,
) (*consistentcut.Frontier, error) {
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	_, err = reader.ReadTo(ctx, logrecord.TopicPartition{Topic: topology.NewNames(config).CutTopic()}, f.Next(),
		func(r logrecord.Record) error { return f.Add(r.Value) })
	return f, err
}

// CheckDrained is like Check, but also requires that no partition has an owner or a lock, and that the database
// has all changes of every partition.
func CheckDrained(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, at storageapi.Position) error {
	if err := Check(ctx, log, config, at); err != nil {
		return err
	}
	f, err := Reported(ctx, log, config, at)
	if err != nil {
		return err
	}
	var missing uint64
	for p, number := range f.Changes() {
		if !f.Idle(p) { // a partition with an owner or with locks can have changes that no report shows
			return txn.Errorf(errcode.FailedPrecondition,
				"partition %d of %s may have changes that the database lacks, because the application is running "+
					"or did not shut down cleanly; let it run until \"status\" shows a LAG of 0, and then stop it", p.Partition, p.Concern)
		}
		// The database can be ahead of a report, and the difference is unsigned.
		missing += number - min(number, at.Applied[p].Number)
	}
	if missing > 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"the database lacks %d acknowledged changes; run the storage workers until \"status\" shows a LAG of 0", missing)
	}
	return nil
}

// check is like Check, but reuses the connections of reader. If the check fails, it closes reader,
// whose cached metadata may describe brokers that have since been replaced. The reader reconnects on
// its next use.
func check(ctx context.Context, reader *kafka.Reader, config *rkcyv1.PlatformConfig, at storageapi.Position) (err error) {
	defer func() {
		if err != nil {
			reader.Close()
		}
	}()
	if err := checkBinding(config, at); err != nil {
		return err
	}
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	admin, err := reader.Admin()
	if err != nil {
		return err
	}
	for n := 1; ; n++ {
		err = checkOffsets(ctx, admin, config, at, f)
		if !errors.Is(err, errShort) || n == shortChecks { // a deposed leader's stale end passes within moments
			break
		}
		if err := supervise.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	if err != nil || f.Next() == 0 { // a database that has consumed no report has none to compare
		return err
	}
	// A log that was truncated and has grown again passes the check of the offsets. Only its contents can reveal that.
	return checkLastReport(ctx, reader, topology.NewNames(config), f)
}

// checkBinding is the part of Check that needs no brokers.
func checkBinding(config *rkcyv1.PlatformConfig, at storageapi.Position) error {
	// Such a log starts from the rows of a database, and lacks their history. An empty one would look current, without them.
	if config.GetRecovered() && at.Log == (storageapi.Log{}) {
		return txn.Errorf(errcode.FailedPrecondition, "the database has no position, "+
			"and cannot be filled from a log that was started by \"log recover\" or ended by \"eject\"; "+
			"replace the database with one that has no tables, and fill it with \"db restore\" from a backup of this log; "+
			"to use an ejected database again, delete the platform's topics and consumer groups, or the data directory of --embedded")
	}
	return at.Check(topology.LogOf(config))
}

// checkOffsets checks that the offsets at which a database resumes are in the log. It skips the
// retired partitions that the database has finished, because their topics may have been deleted.
func checkOffsets(
	ctx context.Context, admin kafka.OffsetLister, config *rkcyv1.PlatformConfig, at storageapi.Position, f *consistentcut.Frontier,
) error {
	names := topology.NewNames(config)
	tps := []logrecord.TopicPartition{{Topic: names.CutTopic()}}
	next := []int64{f.Next()}
	var retired []logrecord.TopicPartition
	from := map[logrecord.TopicPartition]int64{}
	for _, c := range topology.WithDeleted(config) {
		for i := range c.GetPartitions() {
			tps = append(tps, logrecord.TopicPartition{Topic: names.StorageTopic(c.GetName()), Partition: i})
			next = append(next, at.Applied[storageapi.Partition{Concern: c.GetName(), Generation: c.GetGeneration(), Partition: i}].Next)
		}
		for _, p := range at.Unfinished(c) {
			tp := logrecord.TopicPartition{Topic: names.Of(p.Concern, topology.KindStorage, p.Generation), Partition: p.Partition}
			retired, from[tp] = append(retired, tp), at.Applied[p].Next
		}
	}
	if err := checkRange(ctx, admin, tps, next); err != nil {
		return err
	}
	return checkRetired(ctx, admin, retired, from)
}

// checkRetired checks that partitions of retired generations can be read from the given offsets.
func checkRetired(
	ctx context.Context, admin kafka.OffsetLister, tps []logrecord.TopicPartition, from map[logrecord.TopicPartition]int64,
) error {
	if len(tps) == 0 {
		return nil
	}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	next := make([]int64, len(tps))
	for i, tp := range tps {
		if _, exists := topics[tp.Topic]; !exists { // the database still needs it, and it would have no offsets to check
			return txn.Errorf(errcode.FailedPrecondition, "%w: topic %s has been deleted; %s", ErrTrimmed, tp.Topic, restoreRemedy)
		}
		next[i] = from[tp]
	}
	return checkRange(ctx, admin, tps, next)
}

// checkRange returns an error if, for any i, the offset next[i] lies outside the range that partition tps[i]
// retains. The error wraps errShort if the offset is past the end, and ErrTrimmed if it has been deleted.
func checkRange(ctx context.Context, admin kafka.OffsetLister, tps []logrecord.TopicPartition, next []int64) error {
	low, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return err
	}
	end, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return err
	}
	for i, tp := range tps {
		switch {
		case next[i] > end[tp]:
			return txn.Errorf(errcode.FailedPrecondition,
				"%w: the database has applied %s[%d] up to offset %d, but the topic ends at offset %d; "+
					"bring back the brokers that have the records, or %s",
				errShort, tp.Topic, tp.Partition, next[i], end[tp], storageapi.RecoverRemedy)
		case next[i] < low[tp]:
			return txn.Errorf(errcode.FailedPrecondition, "%w: the database has applied %s[%d] up to offset %d, "+
				"but the topic begins at offset %d; %s; if the primary has no such backup, %s",
				ErrTrimmed, tp.Topic, tp.Partition, next[i], low[tp], restoreRemedy, storageapi.RecoverRemedy)
		}
	}
	return nil
}

// checkLastReport checks that the cut topic still has the last record that f has consumed.
func checkLastReport(ctx context.Context, reader *kafka.Reader, names topology.Names, f *consistentcut.Frontier) error {
	_, err := reader.ReadUntil(ctx, logrecord.TopicPartition{Topic: names.CutTopic()}, f.Next()-1, f.Next(),
		func(r logrecord.Record) error {
			if r.Offset != f.Next()-1 || f.Follows(r.Value) { // if retention has deleted that report, there is nothing to compare
				return nil
			}
			return txn.Errorf(errcode.FailedPrecondition,
				"%w: the record at offset %d of %s is not the one that the database has applied; %s",
				consistentcut.ErrDiverged, r.Offset, r.Topic, storageapi.RecoverRemedy)
		})
	return err
}

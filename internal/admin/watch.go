package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// topic returns the topic that a name stands for.
func (s *Service) topic(name string) (string, error) {
	names := s.Router.Names()
	platform, environment, _, _, _, full := topology.ParseTopic(name)
	if p := s.Router.Config(); full && platform == p.GetName() && environment == p.GetEnvironment() {
		return name, nil
	}
	switch name {
	case "platform":
		return names.PlatformTopic(), nil
	case "config":
		return names.ConfigTopic(), nil
	case "response":
		return names.ResponseTopic(), nil
	}
	concern, kind, dotted := strings.Cut(name, ".")
	if dotted {
		if _, err := s.concern(concern); err != nil {
			return "", err
		}
	}
	switch topology.Kind(kind) { //nolint:exhaustive // others are not of a Concern
	case topology.KindProcess:
		return names.ProcessTopic(concern), nil
	case topology.KindState:
		return names.StateTopic(concern), nil
	case topology.KindStorage:
		return names.StorageTopic(concern), nil
	case topology.KindDeadLetter:
		return names.DeadLetterTopic(concern), nil
	}
	return "", invalid("topic", "%q is not a topic; allowed are its name, platform, config, response, and CONCERN.process, .state, .storage, .dead-letter", name)
}

// errEnough ends a read that has found what it looked for.
var errEnough = errors.New("enough")

// ReadRecords implements adminv1.PlatformServiceServer.
func (s *Service) ReadRecords(ctx context.Context, in *adminv1.ReadRecordsRequest) (*adminv1.ReadRecordsResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	topic, err := s.topic(in.GetTopic())
	if err != nil {
		return nil, err
	}
	tp := record.TopicPartition{Topic: topic, Partition: in.GetPartition()}
	low, end, err := s.bounds(ctx, tp)
	if err != nil {
		return nil, err
	}
	if in.GetOffset() < low || in.GetOffset() >= end {
		return nil, txn.Errorf(errcode.NotFound, "there is no record at offset %d: the log of %s[%d] has %d up to %d", in.GetOffset(), tp.Topic, tp.Partition, low, end-1)
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	out := &adminv1.ReadRecordsResponse{}
	decoder, left, next := NewDecoder(s.Types), max(in.GetCount(), 1), int64(-1)
	_, err = reader.ReadUntil(ctx, tp, in.GetOffset(), end, func(r record.Record) error {
		if next < 0 && r.Offset != in.GetOffset() && left == 1 {
			next = r.Offset
			return errEnough
		}
		next = r.Offset
		out.Records = append(out.Records, decoder.Decode(r).WatchedRecord)
		if r.Next() == r.Offset {
			return nil // others share its offset
		}
		if left--; left == 0 {
			return errEnough
		}
		return nil
	})
	switch {
	case err != nil && !errors.Is(err, errEnough):
		return nil, unavailable(err)
	case len(out.GetRecords()) == 0 && next >= 0:
		return nil, txn.Errorf(errcode.NotFound, "there is no record at offset %d any more; the next one is at %d", in.GetOffset(), next)
	case len(out.GetRecords()) == 0:
		return nil, txn.Errorf(errcode.NotFound, "there is no record at offset %d, nor behind it", in.GetOffset())
	}
	return out, nil
}

// bounds returns where a partition begins and ends.
func (s *Service) bounds(ctx context.Context, tp record.TopicPartition) (low, end int64, err error) {
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return 0, 0, err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return 0, 0, unavailable(err)
	}
	switch n, exists := topics[tp.Topic]; {
	case !exists:
		return 0, 0, txn.Errorf(errcode.NotFound, "topic %s does not exist", tp.Topic)
	case n > 0 && int(tp.Partition) >= n:
		return 0, 0, txn.Errorf(errcode.NotFound, "topic %s has the partitions 0 to %d", tp.Topic, n-1)
	}
	lows, err := admin.LowWatermarks(ctx, []record.TopicPartition{tp})
	if err != nil {
		return 0, 0, unavailable(err)
	}
	ends, err := admin.EndOffsets(ctx, []record.TopicPartition{tp})
	if err != nil {
		return 0, 0, unavailable(err)
	}
	return lows[tp], ends[tp], nil
}

// follower picks the records that a filter wants.
type follower struct {
	filter   *adminv1.WatchRecordsRequest
	followed map[string]bool
	order    []string
}

func (f *follower) wants(e *Record) bool {
	if f.filter.GetTxnId() != "" {
		return e.GetTxnId() == f.filter.GetTxnId()
	}
	own := (f.filter.GetConcern() == "" || e.GetConcern() == f.filter.GetConcern()) && f.filter.GetKey() == "" ||
		f.filter.GetKey() != "" && e.Touches(f.filter.GetConcern(), f.filter.GetKey())
	if own && e.GetTxnId() != "" && !f.followed[e.GetTxnId()] {
		if len(f.order) == remembered {
			delete(f.followed, f.order[0])
			f.order = f.order[1:]
		}
		f.followed[e.GetTxnId()] = true
		f.order = append(f.order, e.GetTxnId())
	}
	return own || f.followed[e.GetTxnId()] && e.GetTxnId() != ""
}

// WatchRecords implements adminv1.PlatformServiceServer. It sends its header once whatever
// is written from then on will be seen. Records come in order within a partition and nearly
// in order of time, with once in order of time. When the router learns of another version, it goes on with the topics of
// that.
func (s *Service) WatchRecords(in *adminv1.WatchRecordsRequest, out grpc.ServerStreamingServer[adminv1.WatchedRecord]) error {
	if err := first(Check(in), s.checkConcern(in.GetConcern())); err != nil {
		return err
	}
	ctx, config, since := out.Context(), s.Router.Config(), time.Time{}
	if in.GetSinceMs() > 0 {
		since = time.UnixMilli(in.GetSinceMs())
	} else if id, err := txn.ParseID(in.GetTxnId()); err == nil {
		since = id.Time().Add(-clockSkew)
	}
	from, until, err := s.span(ctx, s.watched(in), since)
	if err != nil {
		return err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	decoder, picked := NewDecoder(s.Types), follower{filter: in, followed: map[string]bool{}}
	decode := decoder.Brief
	if in.GetDetails() {
		decode = decoder.Decode
	}
	next := maps.Clone(from)
	var once order.Once
	send, flush := out.Send, func() error { return nil }
	if in.GetOnce() {
		send, flush = inOrder(out.Send)
	}
	take := func(batch []record.Record) error {
		byTime(batch)
		for _, r := range batch {
			next[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}] = r.Next()
			if _, _, _, kind, _, _ := topology.ParseTopic(r.Topic); kind != topology.KindState && !once.Take(&r) {
				continue
			}
			if e := decode(r); picked.wants(e) {
				if err := send(e.WatchedRecord); err != nil {
					return err
				}
			}
		}
		return nil
	}
	_ = out.SendHeader(metadata.MD{})
	if in.GetOnce() {
		if err := reader.FollowMany(ctx, from, until, take); err != nil {
			return err
		}
		return flush()
	}
	for {
		err := s.whilePublished(ctx, config, func(ctx context.Context) error { return reader.FollowMany(ctx, maps.Clone(next), nil, take) })
		if err != nil || ctx.Err() != nil {
			return err
		}
		config = s.Router.Config()
		if err := s.moveOn(ctx, in, reader, next, take); err != nil {
			return err
		}
	}
}

// mostInOrder is how many records are put in order at a time.
const mostInOrder = 50_000

// inOrder returns a function that keeps records, and one that sends them in order of time.
func inOrder(send func(*adminv1.WatchedRecord) error) (add func(*adminv1.WatchedRecord) error, flush func() error) {
	var list []*adminv1.WatchedRecord
	flush = func() error {
		slices.SortStableFunc(list, func(a, b *adminv1.WatchedRecord) int { return cmp.Compare(a.GetTimeMs(), b.GetTimeMs()) })
		for _, r := range list {
			if err := send(r); err != nil {
				return err
			}
		}
		list = list[:0]
		return nil
	}
	return func(r *adminv1.WatchedRecord) error {
		if list = append(list, r); len(list) < mostInOrder {
			return nil
		}
		return flush()
	}, flush
}

// lookPause is how often a watch looks for another version.
const lookPause = 200 * time.Millisecond

// whilePublished does something until another configuration is published.
func (s *Service) whilePublished(ctx context.Context, config *rkcyv1.PlatformConfig, do func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	var looking sync.WaitGroup
	defer looking.Wait()
	defer stop()
	looking.Go(func() {
		tick := time.NewTicker(lookPause)
		defer tick.Stop()
		for s.Router.Config() == config {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
		stop()
	})
	return do(ctx)
}

// moveOn makes next, which says where every partition goes on, one of the topics that
// are published now: new ones from their beginning. What is left of others comes first.
func (s *Service) moveOn(ctx context.Context, in *adminv1.WatchRecordsRequest, reader *kafka.Reader, next map[record.TopicPartition]int64, take func([]record.Record) error) error {
	watched := map[record.TopicPartition]bool{}
	for _, tp := range s.watched(in) {
		watched[tp] = true
	}
	left := map[record.TopicPartition]int64{}
	for tp, at := range next {
		if !watched[tp] {
			left[tp] = at
		}
	}
	if len(left) > 0 {
		admin, err := kafka.NewAdmin(s.Log)
		if err != nil {
			return err
		}
		defer admin.Close()
		until, err := admin.EndOffsets(ctx, slices.Collect(maps.Keys(left)))
		if err != nil {
			return unavailable(err)
		}
		if err := reader.FollowMany(ctx, left, until, take); err != nil {
			return err
		}
	}
	for tp := range left {
		delete(next, tp)
	}
	for tp := range watched {
		if _, known := next[tp]; !known {
			next[tp] = kafka.OffsetBeginning
		}
	}
	return nil
}

// byTime sorts records by time, and leaves those of one partition in order even
// where their clocks differ.
func byTime(batch []record.Record) {
	latest := map[record.TopicPartition]time.Time{}
	times := make(map[int]time.Time, len(batch))
	order := make([]int, len(batch))
	for i, r := range batch {
		tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		t := r.Time
		if latest[tp].After(t) {
			t = latest[tp]
		}
		latest[tp], times[i], order[i] = t, t, i
	}
	slices.SortStableFunc(order, func(a, b int) int { return times[a].Compare(times[b]) })
	sorted := make([]record.Record, len(batch))
	for i, at := range order {
		sorted[i] = batch[at]
	}
	copy(batch, sorted)
}

// span returns where partitions were at a time, the zero time being now, and where they end.
func (s *Service) span(ctx context.Context, tps []record.TopicPartition, since time.Time) (from, until map[record.TopicPartition]int64, err error) {
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, nil, err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	if until, err = admin.EndOffsets(ctx, tps); err == nil && since.IsZero() {
		return until, until, nil
	}
	if err == nil {
		from, err = admin.OffsetsSince(ctx, tps, since)
	}
	if err != nil {
		return nil, nil, unavailable(err)
	}
	return from, until, nil
}

func (s *Service) watched(in *adminv1.WatchRecordsRequest) []record.TopicPartition {
	var tps []record.TopicPartition
	add := func(kind topology.Kind, topic string, partitions int32) {
		if len(in.GetKinds()) > 0 && !slices.Contains(in.GetKinds(), string(kind)) {
			return
		}
		for p := range partitions {
			tps = append(tps, record.TopicPartition{Topic: topic, Partition: p})
		}
	}
	p, names := s.Router.Config(), s.Router.Names()
	for _, c := range p.GetConcerns() {
		add(topology.KindProcess, names.ProcessTopic(c.GetName()), c.GetPartitions())
		add(topology.KindState, names.StateTopic(c.GetName()), c.GetPartitions())
		add(topology.KindStorage, names.StorageTopic(c.GetName()), c.GetPartitions())
		add(topology.KindDeadLetter, names.DeadLetterTopic(c.GetName()), 1)
	}
	add(topology.KindResponse, names.ResponseTopic(), p.GetEdgeSlots())
	return tps
}

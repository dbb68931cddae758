package kafka_test

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// newLimitedFixture returns a fixture whose topic has the lowest supported message limit. Its producer has
// the default limit, so only the broker rejects records.
func newLimitedFixture(t *testing.T) *fixture {
	t.Helper()
	cfg := kafkatest.Config(t)
	cfg.Rejections, cfg.Extra = &kafka.Rejections{}, map[string]string{"linger.ms": "5"}
	b := newFixtureOn(t, cfg, 1)
	b.topic, b.cfg.MaxMessageBytes = kafkatest.Name(t, "limited"), kafka.MinMessageBytes
	must[[]string](t)(b.admin.EnsureTopics(within(t, time.Minute), []kafka.TopicSpec{{
		Name: b.topic, Partitions: 1, Replication: 1,
		Config: map[string]string{kafka.SettingMessageBytes: strconv.Itoa(kafka.MinMessageBytes)},
	}}))
	return b
}

func randomValue(n int) []byte {
	value := make([]byte, n)
	_, _ = rand.Read(value)
	return value
}

func TestBatchesFitLowestMessageLimit(t *testing.T) {
	t.Parallel()
	b, ctx := newLimitedFixture(t), within(t, time.Minute)
	var records []logrecord.Record
	for _, n := range []int{40, 9_990, 333_300, 499_980, kafka.PayloadBytes(kafka.MinMessageBytes) - 1} {
		records = append(records, slices.Repeat([]logrecord.Record{b.record(0, string(randomValue(n)))}, min(3_000_000/n, 30_000))...)
	}
	b.write(ctx, t, records...)
	if r := b.cfg.Rejections.Latest(); r != nil {
		t.Errorf("the broker rejected a record: %v", r)
	}
}

func TestOversizedRecordNamesSetting(t *testing.T) {
	t.Parallel()
	b, ctx := newLimitedFixture(t), within(t, time.Minute)
	err := b.p.Send(ctx, b.topic, 0, nil, randomValue(kafka.MinMessageBytes))
	if txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), "kafka.max_message_bytes") {
		t.Errorf("got %v, want INVALID_ARGUMENT with the name of the setting", err)
	}
	if r := b.cfg.Rejections.Latest(); r == nil || r.Topic != b.topic {
		t.Errorf("the latest rejection is %v, want one for %s", r, b.topic)
	}
}

func TestJournalSplitsLargeValues(t *testing.T) {
	t.Parallel()
	b, ctx := newLimitedFixture(t), within(t, time.Minute)
	j := b.acquire(ctx, t)
	fits := kafka.PayloadBytes(kafka.MinMessageBytes) - 9
	var want []string
	var starts []int64
	for _, c := range []struct {
		bytes   int
		records int64
	}{{10, 1}, {fits, 1}, {fits + 1, 3}, {2 * fits, 3}, {3*fits + 7, 5}, {10, 1}} {
		start, value := j.Next(), randomValue(c.bytes)
		if at := must[int64](t)(j.Append(ctx, value)); at != start+c.records-1 || j.Next() != at+1 {
			t.Errorf("%d bytes took offsets %d to %d, want %d records", c.bytes, start, at, c.records)
		}
		want, starts = append(want, string(value)), append(starts, start)
	}
	for i, from := range starts {
		if got := b.committed(ctx, t, j.Writer(), from); !slices.Equal(got, want[i:]) {
			t.Errorf("the %d values from offset %d differ from the %d that were appended", len(got), from, len(want[i:]))
		}
	}
	end := j.Next()
	if _, err := j.Append(ctx, randomValue(2*fits)); !errors.Is(err, journal.ErrLost) || j.Next() != end {
		t.Errorf("an append after the seal returned %v and moved from %d to %d, want %v", err, end, j.Next(), journal.ErrLost)
	}
}

// The records of each case are written directly, as a crash, a takeover or the Kafka client could leave
// them. Offset 0 is the acquisition.
func TestJournalCommitsFragmentsWithManifest(t *testing.T) {
	t.Parallel()
	manifest := func(offsets ...int64) string {
		value := []byte("m")
		for _, at := range offsets {
			value = binary.AppendVarint(value, at)
		}
		return string(value)
	}
	for name, c := range map[string]struct {
		records []string // the kind, followed by the value; upper case for another writer
		from    int64
		want    []string
		code    errcode.Code
	}{
		"complete":                  {records: []string{"fa", "fb", manifest(1, 2), "rc"}, want: []string{"ab", "c"}},
		"crash before the manifest": {records: []string{"rx", "fa", "fb"}, want: []string{"x"}},
		"seal before the manifest":  {records: []string{"fa", "fb", "s", manifest(1, 2)}},
		"acquisition in between":    {records: []string{"fa", "C", "fb", manifest(1, 3)}, want: []string{"ab"}},
		"foreign seal in between":   {records: []string{"fa", "S", "fb", manifest(1, 3)}, want: []string{"ab"}},
		"late foreign fragment":     {records: []string{"fa", "Fx", "fb", manifest(1, 3)}, want: []string{"ab"}},
		"duplicate fragment":        {records: []string{"fa", "fb", "fa", manifest(1, 2)}, want: []string{"ab"}},
		"duplicate manifest":        {records: []string{"fa", "fb", manifest(1, 2), "rc", manifest(1, 2)}, from: 4, want: []string{"c"}},
		"missing fragment":          {records: []string{"fa", "Fx", manifest(1, 2)}, code: errcode.DataLoss},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, ctx := newFixture(t, 1), within(t, time.Minute)
			j := b.acquire(ctx, t)
			for _, text := range c.records {
				kind, writer := strings.ToLower(text[:1]), j.Writer()
				if kind != text[:1] {
					writer++
				}
				b.write(ctx, t, logrecord.Record{
					Topic: b.topic, Key: binary.BigEndian.AppendUint64([]byte(kind), writer), Value: []byte(text[1:]),
				})
			}
			var got []string
			err := journal.Read(ctx, b.cfg, b.p, b.tp(0), j.Writer(), max(c.from, 1), func(value []byte) error {
				got = append(got, string(value))
				return nil
			})
			if txn.CodeOf(err) != c.code || !slices.Equal(got, c.want) {
				t.Errorf("got %q and error %v, want %q and code %v", got, err, c.want, c.code)
			}
		})
	}
}

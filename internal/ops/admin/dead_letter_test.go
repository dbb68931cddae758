package admin

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fixture is a platform with the Concerns "thing" and "other", and no running processes.
type fixture struct {
	t *testing.T
	*Service
	names    topology.Names
	producer *kafka.Producer
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	log := kafkatest.Config(t)
	update, err := rollout.PrepareUpdate(t.Context(), log, platformfile.Config{File: &platformv1.File{
		Name: new(kafkatest.Name(t, "inspect")), Environment: new("test"), Kafka: &platformv1.Kafka{Bootstrap: new(log.Bootstrap)},
		Concerns: []*platformv1.Concern{{Name: new("thing"), Partitions: new(int32(1))}, {Name: new("other"), Partitions: new(int32(1))}},
		Storage:  &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: new("postgres://nobody@127.0.0.1/none")}}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	published, err := update.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	router := topology.NewRouter(published.GetConfig())
	l := &fixture{t: t, Service: New(Config{Log: log, Router: router, Types: types()}), names: router.Names()}
	l.producer, err = kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.producer.Close)
	return l
}

// write appends records.
func (l *fixture) write(topic string, n int, rec func(i int) (key string, m proto.Message)) {
	l.t.Helper()
	records := make([]logrecord.Record, n)
	for i := range records {
		key, m := rec(i)
		records[i] = logrecord.Record{Topic: topic, Key: []byte(key), Value: marshal(l.t, m)}
	}
	if _, err := l.producer.Deliver(l.t.Context(), records).Wait(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
}

// A list returns the newest dead letters without decoding their payloads. GetDeadLetter decodes
// only the requested one.
func TestListAndGetDeadLetters(t *testing.T) {
	const all = 3000
	l := newFixture(t)
	decoded := 0
	payload := map[string]func() proto.Message{"Take": func() proto.Message { decoded++; return new(rkcyv1.UniqueEntry) }}
	l.Types = Types{
		Concerns: map[string]Messages{
			"thing": {Instance: func() proto.Message { return new(rkcyv1.UniqueEntry) }, Payload: payload},
		},
	}
	l.write(l.names.DeadLetterTopic("thing"), all, func(i int) (string, proto.Message) {
		own := txn.NewID()
		return fmt.Sprint(i), &rkcyv1.DeadLetter{
			Topic: "t", Partition: 3, Offset: int64(i), Key: fmt.Append(nil, i), TxnId: own[:], Reason: fmt.Sprint("Trouble ", i%1000),
			Value: marshal(t, &rkcyv1.Step{Concern: "thing", Key: "k", Command: "Take", Payload: entry(t, "o")}),
		}
	})
	l.write(l.names.DeadLetterTopic("thing"), 2, func(i int) (string, proto.Message) {
		return "k", &rkcyv1.DeadLetter{Redrive: &rkcyv1.Redrive{Offset: int64(all - 1 - i), Discarded: i == 1, Sent: i == 0}}
	})
	l.write(l.names.DeadLetterTopic("other"), 1, func(int) (string, proto.Message) {
		return "k", &rkcyv1.DeadLetter{Topic: "t", Partition: 3, Reason: "nothing else"}
	})
	for name, c := range map[string]struct {
		filter *adminv1.ListDeadLettersRequest
		want   []string
	}{
		"the newest": {&adminv1.ListDeadLettersRequest{PageSize: 3, Concern: "thing"},
			[]string{"2999 redriven", "2998 discarded", "2997 "}},
		"with a reason": {&adminv1.ListDeadLettersRequest{PageSize: 3, Error: "trouble 7", Concern: "thing"},
			[]string{"2799 ", "2798 ", "2797 "}},
		"far from the end": {&adminv1.ListDeadLettersRequest{
			PageSize: 5, Error: "trouble 17", SinceMs: time.Now().Add(-time.Hour).UnixMilli(),
		}, []string{"2179 ", "2178 ", "2177 ", "2176 ", "2175 "}},
		"other Concern": {&adminv1.ListDeadLettersRequest{PageSize: 3, Concern: "other"}, []string{"0 "}},
		"fewer":         {&adminv1.ListDeadLettersRequest{PageSize: 5, Error: "trouble 555"}, []string{"2555 ", "1555 ", "555 "}},
	} {
		list, err := l.ListDeadLetters(t.Context(), c.filter)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range list.GetDeadLetters() {
			got = append(got, fmt.Sprint(e.GetOffset(), " ", e.GetRedriveState()))
			if e.GetRecord() != nil || e.GetSourceTopic() != "t" || e.GetSourcePartition() != 3 || e.GetSourceOffset() != e.GetOffset() {
				t.Errorf("%s: %+v", name, e)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
	if decoded > 0 {
		t.Errorf("%d payloads were decoded for lists", decoded)
	}
	if next, err := l.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{
		PageSize: 1000, PageToken: "3000",
	}); err != nil || len(next.GetDeadLetters()) != 1 || next.GetNextPageToken() != "" {
		t.Errorf("the last page: %v, %v", next, err)
	}
	one, err := l.GetDeadLetter(t.Context(), &adminv1.GetDeadLetterRequest{Concern: "thing", Offset: all - 2})
	if err != nil || one.GetRedriveState() != stateDiscarded || one.GetRecord() == nil || decoded != 1 {
		t.Errorf("one: %+v, %v, decoded %d", one, err, decoded)
	}
	// The dead letters are followed by two notes.
	for offset, code := range map[int64]errcode.Code{
		-1: errcode.InvalidArgument, all + 1: errcode.NotFound, all + 100: errcode.NotFound,
	} {
		if none, err := l.GetDeadLetter(t.Context(),
			&adminv1.GetDeadLetterRequest{Concern: "thing", Offset: offset}); txn.CodeOf(err) != code {
			t.Errorf("at %d: %+v, %v", offset, none, err)
		}
	}
}

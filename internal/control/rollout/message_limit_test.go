package rollout_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const limited = "kafka: {max_message_bytes: 1MiB}\n" + registrytest.Small

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// wantRejected requires that a platform file is rejected, with an error that contains the given text.
func wantRejected(t *testing.T, log kafka.Config, file, text string) {
	t.Helper()
	u, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, file))
	if err == nil {
		_, err = u.Apply(t.Context(), "tester")
	}
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "kafka.max_message_bytes") ||
		!strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want FAILED_PRECONDITION with the name of the setting and %q", err, text)
	}
}

// wantLimit requires that the published version and all topics on the brokers have the given message limit.
func wantLimit(t *testing.T, log kafka.Config, want int) {
	t.Helper()
	v := must[*rkcyv1.PlatformVersion](t)(registry.Current(t.Context(), log, registrytest.Parse(t, limited).Names()))
	if got := topology.MessageBytes(v.GetConfig()); got != want {
		t.Errorf("the published limit is %d, want %d", got, want)
	}
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(log))
	defer admin.Close()
	var names []string
	for name := range must[map[string]int](t)(admin.Topics(t.Context())) {
		if names = append(names, name); strings.Contains(name, "probe") {
			t.Errorf("topic %s was not deleted", name)
		}
	}
	for name, config := range must[map[string]map[string]string](t)(admin.TopicConfigs(t.Context(), names)) {
		if got := config[kafka.SettingMessageBytes]; got != strconv.Itoa(want) {
			t.Errorf("topic %s has the limit %s, want %d", name, got, want)
		}
	}
}

// highLimits returns the settings in a CreateTopics request that ask for more than 1 MiB.
func highLimits(r kmsg.Request) (out []*kmsg.CreateTopicsRequestTopicConfig) {
	create, ok := r.(*kmsg.CreateTopicsRequest)
	if !ok {
		return nil
	}
	for _, topic := range create.Topics {
		for i, c := range topic.Configs {
			if n, _ := strconv.Atoi(*c.Value); c.Name == kafka.SettingMessageBytes && n > 1<<20 {
				out = append(out, &topic.Configs[i])
			}
		}
	}
	return out
}

// Managed services impose their limit of 1 MiB in three ways.
func TestUpdateDetectsLowerBrokerLimit(t *testing.T) {
	for text, service := range map[string]func(kmsg.Request) kmsg.Response{
		"they reject a topic": func(r kmsg.Request) kmsg.Response {
			create, ok := r.(*kmsg.CreateTopicsRequest)
			if !ok || len(highLimits(r)) == 0 {
				return nil
			}
			return &kmsg.CreateTopicsResponse{
				Version: create.Version,
				Topics:  []kmsg.CreateTopicsResponseTopic{{Topic: create.Topics[0].Topic, ErrorCode: kerr.PolicyViolation.Code}},
			}
		},
		"they reduce max.message.bytes to 1048576": func(r kmsg.Request) kmsg.Response {
			for _, c := range highLimits(r) {
				c.Value = new("1048576")
			}
			return nil
		},
		"they reject a record": func(r kmsg.Request) kmsg.Response {
			produce, ok := r.(*kmsg.ProduceRequest)
			if !ok || len(produce.Topics[0].Partitions[0].Records) <= 1<<20 {
				return nil
			}
			return &kmsg.ProduceResponse{Version: produce.Version, Topics: []kmsg.ProduceResponseTopic{{
				Topic: produce.Topics[0].Topic, TopicID: produce.Topics[0].TopicID,
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.MessageTooLarge.Code, BaseOffset: -1}},
			}}}
		},
	} {
		t.Run(text, func(t *testing.T) {
			cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
			cluster.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				response := service(r)
				return response, nil, response != nil
			})
			log := kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}
			wantRejected(t, log, registrytest.Small, text)
			registrytest.Update(t, log, limited)
			wantRejected(t, log, registrytest.Small, text)
			wantLimit(t, log, 1<<20)
		})
	}
}

func TestUpdateRaisesMessageLimit(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, limited)
	wantRejected(t, log, strings.Replace(registrytest.Small, "partitions: 2", "partitions: 3", 1), "use two updates")
	registrytest.Update(t, log, registrytest.Small)
	wantLimit(t, log, 10<<20)
}

func TestUpdateRepairsOnlyLowerTopicLimits(t *testing.T) {
	log, file := registrytest.Broker(t, 1), strings.Replace(limited, "1MiB", "2MiB", 1)
	registrytest.Update(t, log, limited)
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(log))
	defer admin.Close()
	topic := registrytest.Parse(t, limited).Names().ConfigTopic()
	// The first update raises the limit, and the second has the same file.
	for _, c := range []struct{ before, after string }{{"4194304", "4194304"}, {"1048576", "2097152"}} {
		if err := admin.AlterTopics(t.Context(), map[string]map[string]string{topic: {kafka.SettingMessageBytes: c.before}}); err != nil {
			t.Fatal(err)
		}
		registrytest.Update(t, log, file)
		if got := must[map[string]map[string]string](t)(admin.TopicConfigs(t.Context(),
			[]string{topic}))[topic][kafka.SettingMessageBytes]; got != c.after {
			t.Errorf("the limit %s became %s, want %s", c.before, got, c.after)
		}
	}
	wantLimit(t, log, 2<<20)
}

func TestLoweringMessageLimitNoticesProcessDuringScan(t *testing.T) {
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	log := kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}
	_, v := registrytest.Update(t, log, registrytest.Small)
	u := must[*rollout.Update](t)(rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, limited)))
	var ran atomic.Bool
	cluster.ControlKey(kmsg.DescribeGroups.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		if !ran.Swap(true) {
			cluster.SleepControl(func() { // a process starts and stops before the first check gets its response
				m := registry.NewMembership(log, topology.NewNames(v.GetConfig()), &rkcyv1.Member{Id: "one"}, 6*time.Second)
				ctx, cancel := context.WithCancel(t.Context())
				var wg sync.WaitGroup
				wg.Go(func() { _ = m.Run(ctx) })
				<-m.Joined()
				cancel()
				wg.Wait()
			})
		}
		return nil, nil, false
	})
	if _, err := u.Apply(t.Context(), "tester"); txn.CodeOf(err) != errcode.Aborted {
		t.Fatalf("got %v, want ABORTED", err)
	}
	wantLimit(t, log, 10<<20)
}

func TestLoweringMessageLimitRequiresStoppedProcesses(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	m := registry.NewMembership(log, topology.NewNames(v.GetConfig()), &rkcyv1.Member{Id: "one"}, 6*time.Second)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { _ = m.Run(ctx) })
	<-m.Joined()
	wantRejected(t, log, limited, "still running")
	wantLimit(t, log, 10<<20)
	cancel()
	wg.Wait()
	registrytest.Update(t, log, limited)
	wantLimit(t, log, 1<<20)
}

func TestLoweringMessageLimitChecksUnfinishedWork(t *testing.T) {
	names, large := registrytest.Parse(t, limited).Names(), make([]byte, 900_000)
	encode := func(m proto.Message) []byte { return must[[]byte](t)(proto.Marshal(m)) }
	visit := func(v *rkcyv1.Visit) logrecord.Record {
		if v.Txn == nil {
			v.Txn = &rkcyv1.Transaction{Call: &rkcyv1.Step{Payload: large}}
		}
		return logrecord.Record{
			Topic: names.ProcessTopic("player"), Partition: 1,
			Value: encode(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}),
		}
	}
	request, continued := visit(&rkcyv1.Visit{}),
		visit(&rkcyv1.Visit{Visit: 1, Steps: []*rkcyv1.Step{{Result: &rkcyv1.StepResult{Version: 1}}}})
	state := logrecord.Record{Topic: names.StateTopic("player"), Partition: 1, Key: []byte("q"), Sequence: 1, Value: encode(
		&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Deferred{Deferred: &rkcyv1.Deferred{Value: large}}})}
	tombstone := logrecord.Record{Topic: state.Topic, Partition: 1, Key: state.Key, Sequence: 2}
	suspended := func(v *rkcyv1.SuspendedVisit) []logrecord.Record {
		value := encode(&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: v}})
		return []logrecord.Record{{Topic: state.Topic, Partition: 1, Key: state.Key, Sequence: 1, Value: value}}
	}
	delayed := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{NotBeforeMs: 1, Call: &rkcyv1.Step{Payload: large[:500_000]}}}
	newSaga := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Mode: rkcyv1.Mode_MODE_SAGA}}
	saga := &rkcyv1.Visit{Txn: newSaga.GetTxn(), Visit: 1, Saga: &rkcyv1.Saga{Position: 1}}
	const running = "sagas are running"
	for name, c := range map[string]struct {
		records []logrecord.Record
		next    int64              // the checkpoint's offset in the process topic
		changes []logrecord.Record // the effects of a commit after the checkpoint
		unsent  []logrecord.Record // the messages of that commit
		blocker string
	}{
		"request":         {records: []logrecord.Record{request}},
		"later visit":     {records: []logrecord.Record{continued}, blocker: continued.Topic + "[1]"},
		"processed visit": {records: []logrecord.Record{continued}, next: 1},
		"live state":      {records: []logrecord.Record{state}, blocker: state.Topic + "[1]"},
		"deleted state":   {records: []logrecord.Record{tombstone, state}},
		"timer":           {records: suspended(&rkcyv1.SuspendedVisit{Visit: delayed, DueMs: 1}), blocker: "at most 419430"},
		"accepted work":   {records: []logrecord.Record{visit(delayed)}, blocker: "at most 419430"},
		"delayed saga":    {records: suspended(&rkcyv1.SuspendedVisit{Visit: newSaga, DueMs: 1})},
		"calling saga": {
			records: suspended(&rkcyv1.SuspendedVisit{Visit: newSaga, Call: &rkcyv1.CallState{SinceMs: 1}}), blocker: running,
		},
		"running saga": {records: []logrecord.Record{visit(saga)}, blocker: running},
		"unsent saga":  {unsent: []logrecord.Record{visit(saga)}, blocker: running},
		"unsent change": {
			changes: []logrecord.Record{{Topic: names.StorageTopic("player"), Value: large}}, blocker: names.JournalTopic() + "[0]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			log := registrytest.Broker(t, 1)
			registrytest.Update(t, log, registrytest.Small)
			p := must[*kafka.Producer](t)(kafka.NewProducer(log))
			defer p.Close()
			j := must[*journal.Journal](t)(journal.Acquire(t.Context(), log, p, logrecord.TopicPartition{Topic: names.JournalTopic()}))
			checkpoint := engine.Checkpoint{Epoch: 1, Next: c.next, Writer: j.Writer(), Journal: j.Partition(), From: j.Next()}
			batch := &engine.Batch{Effects: engine.Effects{Changes: c.changes, Messages: c.unsent}, Offset: j.Next()}
			must[int64](t)(j.Append(t.Context(), batch.Marshal(nil)))
			written := p.Deliver(t.Context(), c.records,
				[]logrecord.Record{checkpoint.Record(logrecord.TopicPartition{Topic: state.Topic, Partition: 1})})
			must[map[logrecord.TopicPartition]int64](t)(written.Wait(t.Context()))
			if c.blocker != "" {
				wantRejected(t, log, limited, c.blocker)
				wantLimit(t, log, 10<<20)
				return
			}
			registrytest.Update(t, log, limited)
			wantLimit(t, log, 1<<20)
		})
	}
}

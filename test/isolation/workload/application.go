package workload

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// Names of the workload's Concerns.
const (
	listA    = "list_a"
	listB    = "list_b"
	register = "register"
)

var concerns = [...]string{listA, listB, register}

// Names of the workload's commands.
const (
	commandAppend = "Append"
	commandSet    = "Set"
	commandLook   = "Look"
	commandRefuse = "Refuse"
)

// refusedPrefix begins the error message of commandRefuse. The elements of the instance follow.
const refusedPrefix = "refused on purpose:"

// instance is the state of a list or a register. To avoid defining a new protobuf message, it
// reuses UpdatePayload: Value holds the key, and Paths holds the elements.
type instance = rkcyv1.UpdatePayload

func newInstance() *instance    { return &instance{} }
func newMessage() proto.Message { return newInstance() }
func definition(name string) rkcyimpl.Concern {
	change := rkcyimpl.Command{
		Name: commandAppend, NewPayload: newMessage, NewResult: newMessage,
		Run: func(_ concern.Context, at, in proto.Message) (proto.Message, error) {
			l := at.(*instance)
			l.Paths = append(l.Paths, in.(*instance).GetPaths()...)
			return &instance{}, nil
		},
	}
	if name == register {
		change = rkcyimpl.Command{
			Name: commandSet, NewPayload: newMessage, NewResult: newMessage,
			Run: func(_ concern.Context, at, in proto.Message) (proto.Message, error) {
				at.(*instance).Paths = in.(*instance).GetPaths()
				return &instance{}, nil
			},
		}
	}
	return rkcyimpl.Concern{
		Name: name, New: newMessage, KeyOf: func(m proto.Message) string { return string(m.(*instance).GetValue()) },
		Commands: []rkcyimpl.Command{change, {
			Name: commandLook, ReadOnly: true, NewPayload: newMessage, NewResult: newMessage,
			Run: func(_ concern.Context, at, _ proto.Message) (proto.Message, error) {
				return &instance{Paths: at.(*instance).GetPaths()}, nil
			},
		}, {
			Name: commandRefuse, NewPayload: newMessage, NewResult: newMessage,
			Run: func(_ concern.Context, at, _ proto.Message) (proto.Message, error) {
				l := at.(*instance)
				err := txn.Errorf(errcode.FailedPrecondition, "%s %s", refusedPrefix, strings.Join(l.GetPaths(), " "))
				l.Paths = append(l.Paths, "-1") // the checker reports this value if the change survives the error
				return nil, err
			},
		}},
	}
}

func readOf(o isolation.Object) isolation.Step {
	if o.Concern == register {
		return isolation.Step{Verb: isolation.ReadRegister, Object: o}
	}
	return isolation.Step{Verb: isolation.ReadList, Object: o}
}

func writeOf(o isolation.Object, value int64) isolation.Step {
	if o.Concern == register {
		return isolation.Step{Verb: isolation.Write, Object: o, Value: value}
	}
	return isolation.Step{Verb: isolation.Append, Object: o, Value: value}
}

// step converts a recorded step to a transaction step.
func step(s isolation.Step) txn.TypedStep[*instance] {
	command, access := commandLook, rkcyv1.Access_ACCESS_READ
	payload := newInstance()
	switch s.Verb {
	case isolation.Append:
		command, access = commandAppend, rkcyv1.Access_ACCESS_WRITE
	case isolation.Write:
		command, access = commandSet, rkcyv1.Access_ACCESS_WRITE
	case isolation.ReadList, isolation.ReadRegister:
	}
	if access == rkcyv1.Access_ACCESS_WRITE {
		payload.Paths = []string{strconv.FormatInt(s.Value, 10)}
	}
	return rkcyimpl.NewStep(s.Object.Concern, s.Object.Key, command, access, proto.Message(payload), newInstance)
}

// refusal returns a step that always fails.
func refusal(o isolation.Object) txn.TypedStep[*instance] {
	return rkcyimpl.NewStep(o.Concern, o.Key, commandRefuse, rkcyv1.Access_ACCESS_WRITE, proto.Message(newInstance()), newInstance)
}

// create returns a step that creates the instance.
func create(o isolation.Object) txn.TypedStep[*instance] {
	return rkcyimpl.NewStep(o.Concern, o.Key, txn.CommandCreate, rkcyv1.Access_ACCESS_WRITE,
		proto.Message(&instance{Value: []byte(o.Key)}), newInstance)
}

// seen decodes the result of a read.
func seen(m *instance) ([]int64, error) {
	out := make([]int64, len(m.GetPaths()))
	for i, p := range m.GetPaths() {
		v, err := strconv.ParseInt(p, 10, 64)
		if err != nil {
			return nil, fmt.Errorf("element %d: %w", i, err)
		}
		out[i] = v
	}
	return out, nil
}

// site holds the settings that a process needs to join the workload.
type site struct {
	Bootstrap  string
	Prefix     string
	Partitions int32
	Workers    int
	Session    time.Duration
	Slots      int32
	LogRouting bool
}

// Route implements txnstate.Router.
func (s site) Route(name, key string) (string, int32, error) {
	return s.topic(name, "process"), logrecord.NoPartitionKey.Partition(key, s.Partitions), nil
}

// IdempotencyCoordinator implements txnstate.Router.
func (s site) IdempotencyCoordinator() string { return concerns[0] }

func (s site) topic(name, kind string) string { return s.Prefix + "." + name + "." + kind }

func (s site) responses() string { return s.Prefix + ".response" }

// journalPartitions is the number of partitions of the journal topic.
const journalPartitions = 3

func (s site) journals() string { return s.Prefix + ".journal" }

func (s site) cutTopic() string { return s.Prefix + ".cut" }

func (s site) slots() string {
	return topology.Names{Platform: s.Prefix, Environment: "test"}.SlotTopic(s.Slots)
}

func (s site) processor(log kafka.Config) processor.Config {
	cfg := processor.Config{
		Stream: log, Group: s.Prefix + ".process", TargetGroup: s.Prefix + ".storage", ResponseTopic: s.responses(),
		CutTopic: s.cutTopic(), Router: s,
		Functions: functions(), Loader: emptyDatabase{}, Workers: s.Workers, SessionTimeout: s.Session,
		SlotTopic: s.slots, Logger: log.Logger,
		// There are fewer journal partitions than workers can be, so some workers share one.
		Journal: func(_ string, partition int32) logrecord.TopicPartition {
			return logrecord.TopicPartition{Topic: s.journals(), Partition: partition % journalPartitions}
		},
		LogRouting: func() bool { return s.LogRouting },
		// Keep this limit low, so that processors often replace the records of a state partition with a snapshot.
		StateRecords: 500,
	}
	for _, d := range definitions() {
		name := d.Name
		cfg.Concerns = append(cfg.Concerns, processor.Served{
			Definition: d, Partitions: s.Partitions,
			Topics: engine.Topics{
				Process: s.topic(name, "process"), State: s.topic(name, "state"),
				Storage: s.topic(name, "storage"), DeadLetter: s.topic(name, "error"),
			},
		})
	}
	return cfg
}

package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Racks returns the broker.rack of each running broker that has one.
func (a *Admin) Racks(ctx context.Context) (map[int32]string, error) {
	cluster, err := askController(ctx, a, func(ctx context.Context) (kafka.DescribeClusterResult, error) {
		return a.a.DescribeCluster(ctx, kafka.SetAdminRequestTimeout(timeout(ctx)))
	})
	if err != nil {
		return nil, fmt.Errorf("kafka: brokers at %s: %w", a.cfg.Bootstrap, err)
	}
	racks := map[int32]string{}
	for _, n := range cluster.Nodes {
		if n.Rack != nil {
			racks[int32(n.ID)] = *n.Rack
		}
	}
	return racks, nil
}

// Assignment names the brokers that should hold a partition. Its JSON is that of kafka-reassign-partitions.
type Assignment struct {
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Replicas  []int32 `json:"replicas"`
}

// Reassign makes the brokers start to copy partitions to their new replicas, and does not wait for the copies. The
// caller needs the permission to alter the cluster. Like RemoveMember, it uses franz-go, since librdkafka lacks the
// request.
func (a *Admin) Reassign(ctx context.Context, assignments []Assignment) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	client, err := a.franzClient(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	request := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	for _, own := range assignments {
		if n := len(request.Topics); n == 0 || request.Topics[n-1].Topic != own.Topic {
			request.Topics = append(request.Topics, kmsg.AlterPartitionAssignmentsRequestTopic{Topic: own.Topic})
		}
		t := &request.Topics[len(request.Topics)-1]
		t.Partitions = append(t.Partitions,
			kmsg.AlterPartitionAssignmentsRequestTopicPartition{Partition: own.Partition, Replicas: own.Replicas})
	}
	response, err := request.RequestWith(ctx, client)
	if err == nil {
		code := response.ErrorCode
		for _, t := range response.Topics {
			for _, p := range t.Partitions {
				code = cmp.Or(code, p.ErrorCode)
			}
		}
		err = kerr.ErrorForCode(code)
	}
	if err != nil {
		return fmt.Errorf("kafka: reassign partitions: %w", err)
	}
	return nil
}

// franzClient returns a new franz-go client that also knows the brokers which the admin has discovered.
func (a *Admin) franzClient(ctx context.Context) (*kgo.Client, error) {
	cfg := a.cfg
	cfg.Bootstrap = a.knownBrokers(ctx)
	return cfg.franzClient(ctx)
}

// Machines describes the machines of a cluster, as far as the brokers reveal them.
type Machines struct {
	Disks []Disk
	// Controllers is the number of voters in the KRaft quorum, or 0 if it is unknown.
	Controllers int
}

// Disk is the file system of one of a broker's log directories.
type Disk struct {
	Broker                int32
	Dir                   string
	TotalBytes, FreeBytes int64
}

// machinesLife is how long an Admin repeats the result of Machines. Each query opens a new connection to every broker,
// and a process checks the platform's health far more often than disks fill up.
const machinesLife = 2 * time.Minute

type machinesAnswer struct {
	value   Machines
	err     error
	expires time.Time
}

// Machines describes the disks of the running brokers, and the controllers. It returns what it has learned even with an
// error, and nothing if the client may not describe the cluster. The result may be two minutes old, and must not be
// modified.
func (a *Admin) Machines(ctx context.Context) (Machines, error) {
	if last := a.machines.Load(); last != nil && time.Now().Before(last.expires) {
		return last.value, last.err
	}
	m, err := a.describeMachines(ctx)
	// Keep an error too, because the brokers log each failed authentication.
	a.machines.Store(&machinesAnswer{value: m, err: err, expires: time.Now().Add(machinesLife)})
	return m, err
}

// describeMachines uses franz-go, since librdkafka lacks the requests.
func (a *Admin) describeMachines(ctx context.Context) (Machines, error) {
	// Ask for the permissions first. That logs one denial if they are missing, whereas the requests below would each
	// log one, and fail.
	cluster, err := askController(ctx, a, func(ctx context.Context) (kafka.DescribeClusterResult, error) {
		return a.a.DescribeCluster(ctx, kafka.SetAdminRequestTimeout(timeout(ctx)), kafka.SetAdminOptionIncludeAuthorizedOperations(true))
	})
	if err != nil {
		return Machines{}, fmt.Errorf("kafka: brokers at %s: %w", a.cfg.Bootstrap, err)
	}
	if !slices.Contains(cluster.AuthorizedOperations, kafka.ACLOperationDescribe) {
		return Machines{}, nil
	}
	client, err := a.franzClient(ctx)
	if err != nil {
		return Machines{}, err
	}
	defer client.Close()
	var m Machines
	var errs []error
	for _, n := range cluster.Nodes {
		disks, err := describeDisks(ctx, client, n.ID)
		if err != nil {
			errs = append(errs, fmt.Errorf("kafka: disks of broker %d: %w", n.ID, err))
		}
		m.Disks = append(m.Disks, disks...)
	}
	m.Controllers = countControllers(ctx, client)
	return m, errors.Join(errs...)
}

func describeDisks(ctx context.Context, client *kgo.Client, broker int) (disks []Disk, err error) {
	request := kmsg.NewPtrDescribeLogDirsRequest()
	request.Topics = []kmsg.DescribeLogDirsRequestTopic{} // nil would ask for the size of every partition
	response, err := request.RequestWith(ctx, client.Broker(broker))
	if err != nil {
		return nil, err
	}
	for _, d := range response.Dirs {
		if d.TotalBytes > 0 { // negative if the directory is offline, or the broker does not know
			disks = append(disks, Disk{Broker: int32(broker), Dir: d.Dir, TotalBytes: d.TotalBytes, FreeBytes: d.UsableBytes})
		}
	}
	return disks, kerr.ErrorForCode(response.ErrorCode)
}

// countControllers returns 0 after any error, because hosted services and the embedded broker lack the request.
func countControllers(ctx context.Context, client *kgo.Client) int {
	request := kmsg.NewPtrDescribeQuorumRequest()
	request.Topics = []kmsg.DescribeQuorumRequestTopic{{
		Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{Partition: 0}},
	}}
	response, err := request.RequestWith(ctx, client)
	if err != nil || len(response.Topics) == 0 || len(response.Topics[0].Partitions) == 0 {
		return 0
	}
	return len(response.Topics[0].Partitions[0].CurrentVoters)
}

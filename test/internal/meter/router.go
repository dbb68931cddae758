package meter

import "github.com/rocketcycle/rocketcycle/internal/core/logrecord"

// partitions is the number of partitions of every Concern.
const partitions = 4

func partitionOf(key string) int32 { return logrecord.NoPartitionKey.Partition(key, partitions) }

// workerOf returns the index of the worker that owns a partition of every Concern.
func workerOf(partition int32, workers int) int { return int(partition) % workers }

// router implements txnstate.Router. The process topic of a Concern has the Concern's name.
type router struct{ coordinator string }

func (*router) Route(concern, key string) (topic string, partition int32, _ error) {
	return concern, partitionOf(key), nil
}

func (r *router) IdempotencyCoordinator() string { return r.coordinator }

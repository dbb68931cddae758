package logrecord_test

import (
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestEqualPartitionKeysShareAPartition(t *testing.T) {
	const partitions = 4093
	for _, value := range []string{"7", "eu", "a/b", "50%", "%2F", "a:b", "1234567890123", "-1", "é"} {
		want := logrecord.WholeKey.Partition(value, partitions)
		for _, c := range []struct {
			by  logrecord.Partitioner
			key string
		}{
			{1, txn.JoinKey(value, "x")},
			{1, txn.JoinKey(value, "y/z", "")},
			{2, txn.JoinKey("y/z", value)},
			{3, txn.JoinKey("", "x", value, "y")},
			{logrecord.NoPartitionKey, logrecord.IdempotencyPrefix + "{" + value + "}key"},
			{logrecord.WholeKey, logrecord.IdempotencyPrefix + "{" + value + "}other/key#2"},
			{2, logrecord.IdempotencyPrefix + "5:{a}:b:{" + value + "}key"},
		} {
			if got := c.by.Partition(c.key, partitions); got != want {
				t.Errorf("%q by %v is in partition %d, but %q is in %d", c.key, c.by, got, value, want)
			}
		}
	}
}

// Existing logs depend on these results.
func TestPartitionIsStable(t *testing.T) {
	const partitions = 1000
	hash := func(text string) int32 { return logrecord.PartitionFor([]byte(text), partitions) }
	for _, c := range []struct {
		by   logrecord.Partitioner
		key  string
		want int32
	}{
		{logrecord.NoPartitionKey, "1", hash("1")},
		{logrecord.NoPartitionKey, "{1}/2", hash("{1}/2")},
		{logrecord.WholeKey, "1", 1},
		{logrecord.WholeKey, "999999999", 999},
		{logrecord.WholeKey, "1000000000", hash("1000000000")},
		{logrecord.WholeKey, "1/2", hash("1/2")},
		{1, "1002/3", 2},
		{2, "1002/3", 3},
		{3, "1002/3", hash("1002/3")},
		{1, "eu/3", hash("eu")},
		{1, "%null/3", hash("%null")},
		{1, "idempotency:a/b", hash("idempotency:a/b")},
		{1, "idempotency:{}a", hash("idempotency:{}a")},
		{1, "idempotency:{1", hash("idempotency:{1")},
		{1, "idempotency:a{1}", hash("idempotency:a{1}")},
		{1, "idempotency:3:{1}:a", hash("idempotency:3:{1}:a")},
	} {
		if got := c.by.Partition(c.key, partitions); got != c.want {
			t.Errorf("%q by %v is in partition %d, want %d", c.key, c.by, got, c.want)
		}
	}
}

func ExamplePartitioner_Partition() {
	const byWarehouse logrecord.Partitioner = 1
	for _, key := range []string{"1/5", "1/6", "2/5"} {
		fmt.Println(key, byWarehouse.Partition(key, 2))
	}
	// Output:
	// 1/5 1
	// 1/6 1
	// 2/5 0
}

func TestPagesShareThePartitionOfTheirInstance(t *testing.T) {
	for _, p := range []logrecord.Partitioner{logrecord.NoPartitionKey, logrecord.WholeKey, 1, 2, 3} {
		for _, key := range []string{"all", "7", "7/a%2Fb", "idempotency:{x"} {
			if page := key + logrecord.PageInfix + "12"; p.Partition(page, 1000) != p.Partition(key, 1000) {
				t.Errorf("partition key %v: %q has another partition than %q", p, page, key)
			}
		}
	}
}

package verify

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMatcherComparesOnlyWhatThePlatformStores(t *testing.T) {
	k := storagetest.NewKind()
	plain, lossy := k.Mapping("plain", "plain"), k.Mapping("lossy", "lossy")
	big := slices.IndexFunc(plain.Columns, func(c rkcyimpl.Column) bool { return c.Name == "big" })
	lossy.Encode = func(row *rkcyimpl.Row, instance []byte) error {
		err := plain.Encode(row, instance)
		row.Values[big].Bits = 0
		return err
	}
	matches := Matcher([]rkcyimpl.Mapping{plain, lossy})
	thing := func(version uint64, user string, big int64) *rkcyv1.Instance {
		return storagetest.Put(k.Thing("k", map[string]any{"user": user, "big": big}), version).GetAfter()
	}
	removedField := thing(1, "a", 1)
	removedField.Value = append(removedField.Value, 0xf8, 0x01, 1) // field 31
	for _, c := range []struct {
		name             string
		committed, found *rkcyv1.Instance
		matchIn          []string
	}{
		{"equal", thing(1, "a", 1), thing(1, "a", 1), []string{"plain", "lossy"}},
		{"both absent", &rkcyv1.Instance{}, nil, []string{"plain", "lossy"}},
		{"removed field", removedField, thing(1, "a", 1), []string{"plain", "lossy"}},
		{"other version", thing(1, "a", 1), thing(2, "a", 1), nil},
		{"other value", thing(1, "a", 1), thing(1, "b", 1), nil},
		{"other value in the special column", thing(1, "a", 1), thing(1, "a", 2), []string{"lossy"}},
		{"deleted", thing(1, "a", 1), nil, nil},
		{"inserted", nil, thing(1, "a", 1), nil},
	} {
		for _, concern := range []string{"plain", "lossy"} {
			if got, want := matches(concern, "k", c.committed, c.found), slices.Contains(c.matchIn, concern); got != want {
				t.Errorf("%s, in table %s: the result is %v, want %v", c.name, concern, got, want)
			}
		}
	}
}

func TestEveryKeyIsInOnePassThatReadsItsPartition(t *testing.T) {
	for _, least := range []int64{1, 2, 4, 5, 7, 13} {
		count := passCount(least, 6)
		for n := range 200 {
			key, passes := fmt.Append(nil, n), 0
			for i := range count {
				of := selection{index: i, count: count}
				if !of.has(key) {
					continue
				}
				passes++
				for _, partitions := range []int32{1, 4, 6, 9} {
					for _, by := range []logrecord.Partitioner{logrecord.NoPartitionKey, logrecord.WholeKey} {
						at := by.Partition(string(key), partitions)
						if !of.overlaps(by, at, partitions) || !(selection{key: string(key)}).overlaps(by, at, partitions) {
							t.Fatalf("pass %d of %d skips the partition of key %s among %d, with the partition key %v",
								i, count, key, partitions, by)
						}
					}
				}
			}
			if passes != 1 {
				t.Fatalf("key %s is in %d of %d passes", key, passes, count)
			}
		}
	}
}

// A failed repartitioning leaves a generation number unused.
func TestCutReachesPastUnusedGeneration(t *testing.T) {
	c := &rkcyv1.ConcernConfig{
		Name: "c", Generation: 3, Partitions: 2, Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 1}},
	}
	published := &rkcyv1.PlatformConfig{Name: kafkatest.Name(t, "verify"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{c}}
	v, err := New(Config{Log: kafkatest.Config(t), Published: published})
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	for _, generation := range []uint32{3, 1} {
		topic := kafka.TopicSpec{Name: v.log.names.Of("c", topology.KindStorage, generation), Partitions: 2, Replication: 1}
		if _, err := v.log.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{topic}); err != nil {
			t.Fatal(err)
		}
		cut, err := v.log.cut(t.Context(), c, storageapi.Position{}, selection{count: 1}, func(float64) {})
		if err != nil || cut.complete != (generation == 1) {
			t.Errorf("with the topics from generation %d on: got %+v and the error %v", generation, cut, err)
		}
	}
}

func TestCutTrustsOnlyChangesWhoseSuccessorsAreRetained(t *testing.T) {
	// A change writes its sequence number as the version. The database is at cut number 10.
	type change struct {
		sequence  uint64
		key       string
		cutNumber uint64
	}
	partition := func(applied uint64, changes ...change) []*partitionCut {
		p := &partitionCut{last: map[string]loggedState{}}
		for _, c := range changes {
			value, err := proto.Marshal(&rkcyv1.Change{Key: c.key, CutNumber: c.cutNumber, After: &rkcyv1.Instance{Version: c.sequence}})
			if err == nil {
				err = p.add(logrecord.Record{Key: []byte(c.key), Value: value, Sequence: c.sequence}, selection{count: 1}, 10)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		p.floor = p.seen.RangeStart(applied)
		return []*partitionCut{p}
	}
	old := partition(2, change{1, "b", 1}, change{2, "a", 1})
	for _, c := range []struct {
		name        string
		generations [][]*partitionCut
		version     uint64
		known       bool
	}{
		{"no change", [][]*partitionCut{partition(0)}, 0, true},
		{"later cut number", [][]*partitionCut{partition(1, change{1, "a", 9}, change{2, "a", 10})}, 1, true},
		{"beyond the applied offset", [][]*partitionCut{partition(0, change{1, "b", 10}, change{2, "a", 9})}, 2, true},
		{"out of order", [][]*partitionCut{partition(2, change{2, "a", 2}, change{1, "a", 1}, change{2, "a", 2})}, 2, true},
		{"retained", [][]*partitionCut{partition(6, change{5, "a", 1}, change{6, "b", 1})}, 5, true},
		{"deleted", [][]*partitionCut{partition(6, change{6, "b", 1})}, 0, false},
		{"all deleted", [][]*partitionCut{partition(6)}, 0, false},
		{"late duplicate", [][]*partitionCut{partition(6, change{2, "a", 1}, change{6, "b", 1})}, 0, false},
		{"older generation", [][]*partitionCut{partition(1, change{1, "b", 2}), old}, 2, true},
		{"newer generation", [][]*partitionCut{partition(1, change{1, "a", 2}), old}, 1, true},
		{"newer generation trimmed", [][]*partitionCut{partition(2, change{2, "b", 2}), old}, 0, false},
	} {
		cut := &logCut{generations: c.generations, complete: true}
		if got, known := cut.lookup("a"); got.GetVersion() != c.version || known != c.known {
			t.Errorf("%s: version %d, known %v; want %d, %v", c.name, got.GetVersion(), known, c.version, c.known)
		}
	}
}

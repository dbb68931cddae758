package consistentcut

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The partitions of two generations of one Concern.
var (
	older = storageapi.Partition{Concern: "c", Generation: 1}
	newer = storageapi.Partition{Concern: "c", Generation: 2}
)

type (
	limits  = map[storageapi.Partition]uint64
	offsets = map[storageapi.Partition]storageapi.AppliedOffset
)

// logged is a change in a storage partition. Its version is its sequence number. If it has no key,
// it carries idempotency records.
type logged struct {
	partition storageapi.Partition
	offset    int64
	number    uint64
	key       string
	cutNumber uint64
}

func (l logged) record(t *testing.T) *logrecord.Record {
	t.Helper()
	c := &rkcyv1.Change{Key: l.key, CutNumber: l.cutNumber, After: &rkcyv1.Instance{Version: l.number}}
	if l.key == "" {
		c.After, c.Outcomes = nil, &rkcyv1.OutcomeBlock{}
	}
	return &logrecord.Record{Topic: "topic", Offset: l.offset, Sequence: l.number, Value: marshal(t, c)}
}

func add(t *testing.T, c *Collector, changes ...logged) {
	t.Helper()
	for _, l := range changes {
		if _, err := c.Add(l.partition, l.record(t)); err != nil {
			t.Fatal(err)
		}
	}
}

func frontierAt(t *testing.T, cutNumber uint64, reported limits) *Frontier {
	t.Helper()
	state := &rkcyv1.Frontier{Next: 1000, CutNumber: cutNumber}
	for p, n := range reported {
		state.Partitions = append(state.Partitions, &rkcyv1.FrontierPartition{
			Report: &rkcyv1.PartitionReport{Concern: p.Concern, Generation: p.Generation, Partition: p.Partition, Changes: n},
		})
	}
	return decode(t, marshal(t, state))
}

// describe lists changes as GENERATION:KEYVERSION.
func describe(batches []storageapi.Batch) string {
	var words []string
	for _, b := range batches {
		for _, c := range b.Changes {
			if c.GetOutcomes() != nil {
				words = append(words, "block")
			} else {
				words = append(words, fmt.Sprintf("%d:%s%d", b.Partition.Generation, c.GetKey(), c.GetAfter().GetVersion()))
			}
		}
	}
	return strings.Join(words, " ")
}

func TestCollectorCuts(t *testing.T) {
	type cut struct {
		// restart replaces the Collector with one that resumes at the applied offsets.
		restart   bool
		add       []logged
		cutNumber uint64
		reported  limits

		want       string
		applied    offsets
		overflowed bool
	}
	const roomy = 1 << 20
	unsorted := []logged{{older, 0, 1, "a", 2}, {older, 1, 2, "b", 1}}
	generations := []logged{{newer, 0, 1, "b", 2}, {older, 0, 1, "a", 5}, {older, 1, 2, "b", 1}}
	crowded := []logged{{older, 0, 1, "a", 2}, {older, 1, 2, "b", 2}, {older, 2, 3, "a", 1}}
	for name, c := range map[string]struct {
		maxPostponed int
		cuts         []cut
	}{
		"last change of each instance, and every idempotency block": {roomy, []cut{{
			add: []logged{
				{older, 0, 1, "a", 1}, {older, 1, 2, "", 1}, {older, 2, 3, "b", 1}, {older, 3, 4, "", 1}, {older, 4, 5, "a", 1},
			},
			cutNumber: 2, reported: limits{older: 5}, want: "1:b3 1:a5 block block", applied: offsets{older: {Next: 5, Number: 5}},
		}}},
		"unreported change": {roomy, []cut{
			{
				add: []logged{{older, 0, 1, "a", 1}, {older, 1, 2, "a", 2}}, cutNumber: 2, reported: limits{older: 1},
				want: "1:a1", applied: offsets{older: {Next: 1, Number: 1}},
			},
			{cutNumber: 3, reported: limits{older: 2}, want: "1:a2", applied: offsets{older: {Next: 2, Number: 2}}},
		}},
		"postponed change": {roomy, []cut{
			{add: unsorted, cutNumber: 2, reported: limits{older: 2}, want: "1:b2"},
			{cutNumber: 3, reported: limits{older: 2}, want: "1:a1", applied: offsets{older: {Next: 2, Number: 2}}},
		}},
		"postponed change after a restart": {roomy, []cut{
			{add: unsorted, cutNumber: 2, reported: limits{older: 2}, want: "1:b2"},
			{
				restart: true, add: unsorted, cutNumber: 3, reported: limits{older: 2}, want: "1:a1 1:b2",
				applied: offsets{older: {Next: 2, Number: 2}},
			},
		}},
		"superseded change": {roomy, []cut{
			{
				add: []logged{{older, 0, 1, "a", 2}, {older, 1, 2, "a", 1}}, cutNumber: 2, reported: limits{older: 2},
				want: "1:a2", applied: offsets{older: {Next: 2, Number: 2}},
			},
			{cutNumber: 3, reported: limits{older: 2}},
		}},
		"generations after a restart": {roomy, []cut{
			{add: generations, cutNumber: 3, reported: limits{older: 2, newer: 1}, want: "2:b1"},
			{
				restart: true, add: generations, cutNumber: 6, reported: limits{older: 2, newer: 1},
				want: "1:a1 2:b1", applied: offsets{older: {Next: 2, Number: 2}, newer: {Next: 1, Number: 1}},
			},
		}},
		"overflow": {0, []cut{
			{add: crowded, cutNumber: 2, reported: limits{older: 3}, want: "1:a3", overflowed: true},
			{
				restart: true, add: crowded, cutNumber: 3, reported: limits{older: 3}, want: "1:b2 1:a3",
				applied: offsets{older: {Next: 3, Number: 3}},
			},
		}},
		"duplicates": {roomy, []cut{
			{
				add: []logged{{older, 0, 1, "a", 1}, {older, 1, 2, "a", 1}, {older, 2, 1, "a", 1}}, cutNumber: 2,
				reported: limits{older: 2}, want: "1:a2", applied: offsets{older: {Next: 3, Number: 2}},
			},
			{
				restart: true, add: []logged{{older, 1, 2, "a", 1}, {older, 3, 2, "a", 1}}, cutNumber: 3,
				reported: limits{older: 2}, applied: offsets{older: {Next: 4, Number: 2}},
			},
		}},
		"gap": {roomy, []cut{
			{
				add: []logged{{older, 0, 1, "a", 1}, {older, 1, 3, "c", 2}, {older, 2, 1, "a", 1}}, cutNumber: 2,
				reported: limits{older: 1}, want: "1:a1", applied: offsets{older: {Next: 1, Number: 1}},
			},
			{
				add: []logged{{older, 3, 2, "b", 2}, {older, 4, 3, "c", 2}}, cutNumber: 3, reported: limits{older: 3},
				want: "1:b2 1:c3", applied: offsets{older: {Next: 5, Number: 3}},
			},
		}},
	} {
		for _, readAhead := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, read ahead: %v", name, readAhead), func(t *testing.T) {
				stored := offsets{}
				collector := NewCollector(storageapi.Position{}, c.maxPostponed)
				for i, step := range c.cuts {
					if step.restart {
						collector = NewCollector(storageapi.Position{Applied: stored}, c.maxPostponed)
					}
					if readAhead {
						add(t, collector, step.add...)
					}
					collector.Begin(frontierAt(t, step.cutNumber, step.reported))
					if !readAhead {
						add(t, collector, step.add...)
					}
					if missing := collector.Missing(); len(missing) > 0 {
						t.Fatalf("cut %d lacks changes of %v", i, missing)
					}
					batches, applied := collector.Finish()
					if got := describe(batches); got != step.want || !maps.Equal(applied, step.applied) ||
						collector.Overflowed() != step.overflowed {
						t.Fatalf("cut %d is %q, %v, overflowed: %v; want %q, %v, %v",
							i, got, applied, collector.Overflowed(), step.want, step.applied, step.overflowed)
					}
					maps.Copy(stored, applied)
				}
				if n := collector.Bytes(); n != 0 {
					t.Errorf("%d bytes are left after the last cut", n)
				}
			})
		}
	}
}

func TestExtendedCutIncludesTheUnfinishedOne(t *testing.T) {
	changes := []logged{{older, 0, 1, "a", 2}, {older, 1, 2, "b", 1}, {older, 2, 3, "a", 1}, {older, 3, 4, "c", 2}, {older, 4, 5, "b", 2}}
	size := len(changes[0].record(t).Value) // the same for all
	c := NewCollector(storageapi.Position{}, 1<<20)
	add(t, c, changes...)
	for _, step := range []struct {
		cutNumber, reported uint64
		changes             int
	}{{2, 4, 2}, {3, 5, 5}} {
		c.Begin(frontierAt(t, step.cutNumber, limits{older: step.reported}))
		if c.CutBytes() != step.changes*size {
			t.Errorf("the cut at cut number %d has %d bytes, want %d", step.cutNumber, c.CutBytes(), step.changes*size)
		}
	}
	batches, applied := c.Finish()
	if got, want := describe(batches), "1:a3 1:c4 1:b5"; got != want || applied[older].Number != 5 || c.CutBytes() != 0 {
		t.Errorf("the cut is %q up to %v and leaves %d bytes, want %q up to number 5 and none", got, applied, c.CutBytes(), want)
	}
}

func TestCutWaitsForEveryReportedChange(t *testing.T) {
	c := NewCollector(storageapi.Position{}, 0)
	c.Begin(frontierAt(t, 2, limits{older: 2, newer: 1}))
	for _, step := range []struct {
		change  logged
		isNew   bool
		missing []storageapi.Partition
	}{
		{logged{older, 0, 2, "b", 1}, false, []storageapi.Partition{older, newer}},
		{logged{older, 1, 1, "a", 1}, true, []storageapi.Partition{older, newer}},
		{logged{newer, 0, 1, "c", 1}, true, []storageapi.Partition{older}},
		{logged{older, 2, 1, "a", 1}, false, []storageapi.Partition{older}},
		{logged{older, 3, 2, "b", 1}, true, nil},
	} {
		isNew, err := c.Add(step.change.partition, step.change.record(t))
		if err != nil || isNew != step.isNew || !slices.Equal(c.Missing(), step.missing) {
			t.Fatalf("after %v: new: %v, missing %v, error %v; want %v, %v", step.change, isNew, c.Missing(), err, step.isNew, step.missing)
		}
	}
}

func TestInvalidRecordIsNotConsumed(t *testing.T) {
	at := storageapi.AppliedOffset{Next: 5, Number: 2}
	for name, c := range map[string]struct {
		record   *logrecord.Record
		diverged bool
	}{
		"garbage":                     {&logrecord.Record{Offset: 5, Sequence: 3, Value: []byte{0xff, 0xff, 0xff}}, false},
		"no key":                      {&logrecord.Record{Offset: 5, Sequence: 3}, false},
		"no sequence number":          {logged{older, 5, 0, "a", 1}.record(t), false},
		"new change at an old offset": {logged{older, 4, 3, "a", 1}.record(t), true},
	} {
		t.Run(name, func(t *testing.T) {
			collector := NewCollector(storageapi.Position{Applied: offsets{older: at}}, 0)
			if isNew, err := collector.Add(older, c.record); isNew || err == nil || errors.Is(err, ErrDiverged) != c.diverged {
				t.Errorf("Add returned %v, %v; want an error, with divergence: %v", isNew, err, c.diverged)
			}
			if got := collector.Read(older); got != at {
				t.Errorf("the partition was read up to %v, want %v", got, at)
			}
		})
	}
}

// If a storage topic has lost its end and a new owner has reused the numbers, the new changes must not
// pass for the reported ones.
func TestCollectorDetectsReplacedChange(t *testing.T) {
	p := storageapi.Partition{Concern: "c", Generation: 1}
	at := frontierAt(t, 5, limits{p: 1})
	collector := NewCollector(storageapi.Position{}, 1<<20)
	collector.Begin(at)
	value := marshal(t, &rkcyv1.Change{Key: "a", After: &rkcyv1.Instance{Version: 1}, CutNumber: uint64(at.Next())})
	if _, err := collector.Add(p, &logrecord.Record{Sequence: 1, Value: value}); err != nil {
		t.Fatal(err)
	}
	if err := collector.Err(); !errors.Is(err, ErrDiverged) {
		t.Errorf("Err returned %v, want ErrDiverged", err)
	}
}

func TestCollectorCombinesOrigins(t *testing.T) {
	const none, created, replaced = rkcyv1.Origin_ORIGIN_UNSPECIFIED, rkcyv1.Origin_ORIGIN_CREATED, rkcyv1.Origin_ORIGIN_REPLACED
	for _, c := range []struct {
		// changes has a letter for each change: create, update, delete or replace. The first is in the older
		// generation, which is read last.
		changes string
		// applied is the number of changes that the database has, although its applied offsets precede them.
		applied int
		want    []rkcyv1.Origin
	}{
		{"uu", 0, []rkcyv1.Origin{none}},
		{"cu", 0, []rkcyv1.Origin{created}},
		{"cd", 0, []rkcyv1.Origin{created}},
		{"cdcu", 0, []rkcyv1.Origin{created}},
		{"dc", 0, []rkcyv1.Origin{replaced}},
		{"udcu", 0, []rkcyv1.Origin{replaced}},
		{"uru", 0, []rkcyv1.Origin{replaced}},
		{"cu", 1, []rkcyv1.Origin{none}},
		{"dcu", 1, []rkcyv1.Origin{created}},
		{"dcu", 2, []rkcyv1.Origin{none}},
		{"cdc", 1, []rkcyv1.Origin{replaced}},
		{"dc", 2, nil},
		// Each creation with a reused key of an insert-only table is a row.
		{"cccc", 0, []rkcyv1.Origin{created, created, created, created}},
		{"cccc", 2, []rkcyv1.Origin{created, created}},
	} {
		reported := func(n int) limits { return limits{older: uint64(min(n, 1)), newer: uint64(max(n-1, 0))} }
		state, err := frontierAt(t, uint64(c.applied), reported(c.applied)).Encode()
		if err != nil {
			t.Fatal(err)
		}
		collector := NewCollector(storageapi.Position{CutNumber: uint64(c.applied), Frontier: state}, 0)
		collector.Begin(frontierAt(t, 10, reported(len(c.changes))))
		for n := range c.changes {
			i := (n + 1) % len(c.changes)
			change := &rkcyv1.Change{
				Key: "a", CutNumber: uint64(i), Origin: map[byte]rkcyv1.Origin{'c': created, 'r': replaced}[c.changes[i]],
			}
			if c.changes[i] != 'd' {
				change.After = &rkcyv1.Instance{Version: 1}
			}
			p, number := newer, i
			if i == 0 {
				p, number = older, 1
			}
			if _, err := collector.Add(p, &logrecord.Record{
				Offset: int64(number), Sequence: uint64(number), Value: marshal(t, change),
			}); err != nil {
				t.Fatal(err)
			}
		}
		var got []rkcyv1.Origin
		batches, _ := collector.Finish()
		for _, b := range batches {
			for _, change := range b.Changes {
				got = append(got, change.GetOrigin())
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s after %d applied changes: got %v, want %v", c.changes, c.applied, got, c.want)
		}
	}
}

// A repartitioning copies the changes that the database lacks. A second creation would be a second row of an insert-only table.
func TestCopiedChangeIsAppliedOnce(t *testing.T) {
	original := logrecord.Record{Sequence: 1, Value: marshal(t, &rkcyv1.Change{
		Key: "a", CutNumber: 5, Origin: rkcyv1.Origin_ORIGIN_CREATED, After: &rkcyv1.Instance{Version: 1},
	})}
	copied := original
	copied.Headers = []logrecord.Header{{Key: logrecord.Again}}
	for name, reported := range map[string]limits{"in one cut": {older: 1, newer: 1}, "in two cuts": {older: 1}} {
		c := NewCollector(storageapi.Position{}, 1<<20)
		for p, r := range map[storageapi.Partition]*logrecord.Record{older: &original, newer: &copied} {
			if _, err := c.Add(p, r); err != nil {
				t.Fatal(err)
			}
		}
		var all []storageapi.Batch
		stored := offsets{}
		for i, at := range []*Frontier{
			frontierAt(t, 5, reported), frontierAt(t, 6, reported), frontierAt(t, 7, limits{older: 1, newer: 1}),
		} {
			c.Begin(at)
			batches, applied := c.Finish()
			all = append(all, batches...)
			maps.Copy(stored, applied)
			if i == 0 && stored[newer].Number > 0 { // a processor would evict the instance
				t.Errorf("%s: the copy counts as applied before its original", name)
			}
		}
		if got := describe(all); got != "1:a1" || stored[newer].Number != 1 {
			t.Errorf("%s: got the changes %q and the offsets %v", name, got, stored)
		}
	}
}

// A change that a later one overwrites costs only the copy of its key.
func TestOverwrittenChangesAreNotKeptDecoded(t *testing.T) {
	const n, runs = 1000, 5
	p := storageapi.Partition{Concern: "a", Generation: 1}
	var records []*logrecord.Record
	var cuts []*Frontier
	for i := range uint64(n * (runs + 1)) {
		c := &rkcyv1.Change{
			Key: fmt.Sprint("key", i%10), TxnId: make([]byte, 16),
			After: &rkcyv1.Instance{Value: make([]byte, 100), Version: i + 1},
		}
		records = append(records, &logrecord.Record{Offset: int64(i), Sequence: i + 1, Value: marshal(t, c)})
		if i%n == 0 {
			cuts = append(cuts, frontierAt(t, 1, limits{p: i + n}))
		}
	}
	c := NewCollector(storageapi.Position{}, 0)
	perCut := testing.AllocsPerRun(runs, func() {
		for _, r := range records[:n] {
			if _, err := c.Add(p, r); err != nil {
				t.Fatal(err)
			}
		}
		c.Begin(cuts[0])
		if batches, _ := c.Finish(); len(batches[0].Changes) != 10 ||
			batches[0].Changes[9].GetAfter().GetVersion() != records[n-1].Sequence {
			t.Fatalf("the cut has the changes %v", batches[0].Changes)
		}
		records, cuts = records[n:], cuts[1:]
	})
	if perCut > 1.2*n {
		t.Errorf("a cut of %d changes makes %v allocations", n, perCut)
	}
}

package consistentcut

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// owner describes the report of one of two partitions. The zero value is partition 0 of the first
// generation, as its first owner reports it.
type owner struct {
	partition int32
	// repartitions and takeovers count the earlier generations and the earlier owners.
	repartitions           uint32
	takeovers              uint64
	writer, start, changes uint64
	barrier                int64
	locked, released       bool
	// unresolved lists attempts, separated by spaces. Each is a one-letter transaction ID and a one-digit number.
	unresolved string
	// unlisted is set if the owner has too many unresolved transactions to list them.
	unlisted bool
}

// report is a record of the cut topic, with the cut number of the frontier after it.
type report struct {
	cutNumber uint64
	of        []owner
	want      uint64
}

func marshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func decode(t *testing.T, raw []byte) *Frontier {
	t.Helper()
	f, err := Decode(raw)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func (r report) encode(t *testing.T, timeMs int64) []byte {
	t.Helper()
	m := &rkcyv1.CutReport{CutNumber: r.cutNumber, TimeMs: timeMs}
	for _, o := range r.of {
		var unresolved *rkcyv1.Unresolved
		if o.locked && r.cutNumber > 0 && !o.unlisted {
			unresolved = &rkcyv1.Unresolved{}
			for a := range bytes.FieldsSeq([]byte(o.unresolved)) {
				unresolved.Attempts = append(unresolved.Attempts, &rkcyv1.Attempt{TxnId: a[:1], Number: uint32(a[1] - '0')})
			}
		}
		m.Partitions = append(m.Partitions, &rkcyv1.PartitionReport{
			Concern: "c", Generation: o.repartitions + 1, Partition: o.partition, Count: 2, Epoch: o.takeovers + 1,
			Writer: o.writer, Start: o.start, Changes: o.changes, Barrier: o.barrier, Locked: o.locked,
			Released: o.released, Unresolved: unresolved,
		})
	}
	return marshal(t, m)
}

// replay checks the frontier after each report. It serializes the frontier every time, as if the
// storage worker had restarted.
func replay(t *testing.T, reports []report) *Frontier {
	t.Helper()
	f := decode(t, nil)
	for i, r := range reports {
		offset := int64(i)
		value, before, wantTime := r.encode(t, 1000+offset), f.CutNumber(), f.TimeMs()
		if err := f.Add(value); err != nil {
			t.Fatalf("offset %d: %v", offset, err)
		}
		raw, err := f.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if r.want > before {
			wantTime = 1000 + offset
		}
		if f = decode(t, raw); f.CutNumber() != r.want || f.TimeMs() != wantTime || f.Next() != offset+1 {
			t.Fatalf("offset %d: cut number %d, time %d, next %d; want cut number %d, time %d",
				offset, f.CutNumber(), f.TimeMs(), f.Next(), r.want, wantTime)
		}
		if !f.Follows(value) || f.Follows(r.encode(t, 1)) {
			t.Fatalf("offset %d: Follows does not identify the last report", offset)
		}
	}
	return f
}

func TestFrontierAdvances(t *testing.T) {
	first, second := []owner{{}}, []owner{{partition: 1}}
	takeOne, takeBoth := report{0, first, 1}, report{0, []owner{{}, {partition: 1}}, 1}
	for name, reports := range map[string][]report{
		"to the lowest closed cut number": {
			takeBoth, {1, first, 1}, {2, first, 1}, {2, second, 2}, {4, second, 2}, {4, first, 4},
		},
		"until a new partition's first cut number": {
			takeOne, {0, second, 1}, {2, first, 2}, {3, first, 2}, {3, second, 3},
		},
		"past locks only with a barrier that follows all reports": {
			takeBoth, {1, first, 1}, {2, []owner{{locked: true}}, 1}, {2, second, 1},
			{2, []owner{{locked: true, barrier: 3}}, 1},
			{2, []owner{{locked: true, barrier: 4}}, 2},
		},
		"past a released partition until its takeover": {
			takeBoth, {1, []owner{{partition: 1, released: true}}, 1}, {2, first, 2}, {3, first, 3},
			{0, []owner{{partition: 1, takeovers: 1}}, 3}, {5, first, 5}, {6, first, 5},
			{7, []owner{{partition: 1, takeovers: 1}}, 6},
		},
		"past released locks only with the next owner's barrier": {
			takeBoth, {1, []owner{{partition: 1, released: true, locked: true}}, 1}, {2, first, 1}, {3, first, 1},
			{0, []owner{{partition: 1, takeovers: 1, locked: true}}, 1},
			{5, []owner{{partition: 1, takeovers: 1, locked: true, barrier: 5}}, 3},
		},
		"without the reports of a former owner": {
			takeOne, {0, []owner{{takeovers: 1}}, 1}, {2, first, 1}, {3, []owner{{takeovers: 1}}, 3},
		},
		"despite a report that its owner's release has overtaken": {
			takeBoth, {1, []owner{{partition: 1, released: true}}, 1}, {1, second, 1}, {3, first, 3},
		},
		"past a retired generation without locks": {
			takeOne, {1, []owner{{released: true}}, 2},
			{0, []owner{{repartitions: 1}}, 3}, {3, []owner{{repartitions: 1}}, 3}, {4, []owner{{repartitions: 1}}, 4},
		},
		"past retired locks only when every new partition has reported": {
			takeOne, {1, []owner{{released: true, locked: true}}, 1},
			{0, []owner{{repartitions: 1, locked: true}}, 1}, {3, []owner{{repartitions: 1}}, 1},
			{0, []owner{{repartitions: 1, partition: 1, locked: true}}, 1}, {5, []owner{{repartitions: 1, partition: 1}}, 3},
		},
		"past a generation that was not released only when every new partition has reported": {
			takeOne, {0, []owner{{repartitions: 1}}, 1}, {2, []owner{{repartitions: 1}}, 1},
			{0, []owner{{repartitions: 1, partition: 1, locked: true}}, 1}, {4, []owner{{repartitions: 1, partition: 1}}, 2},
		},
	} {
		t.Run(name, func(t *testing.T) { replay(t, reports) })
	}
}

func TestFrontierDetectsDivergence(t *testing.T) {
	history := []report{{0, []owner{{takeovers: 1, start: 3, changes: 3}}, 1}, {1, []owner{{takeovers: 1, start: 3, changes: 5}}, 1}}
	for name, c := range map[string]struct {
		last     report
		diverged bool
	}{
		"cut number at its own offset":       {report{cutNumber: 2}, false},
		"cut number beyond its own offset":   {report{cutNumber: 3}, true},
		"takeover with all changes":          {report{of: []owner{{takeovers: 2, start: 5, changes: 5}}}, false},
		"takeover that has lost a change":    {report{of: []owner{{takeovers: 2, start: 4, changes: 9}}}, true},
		"former owner with known changes":    {report{of: []owner{{changes: 3}}}, false},
		"former owner with unknown changes":  {report{of: []owner{{changes: 6}}}, true},
		"two writers in one ownership epoch": {report{of: []owner{{takeovers: 1, writer: 7, start: 3, changes: 5}}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			err := replay(t, history).Add(c.last.encode(t, 0))
			if c.diverged && !errors.Is(err, ErrDiverged) || !c.diverged && err != nil {
				t.Errorf("Add returned %v; want divergence: %v", err, c.diverged)
			}
		})
	}
}

func TestChangesSurviveReorderingAndRetirement(t *testing.T) {
	f := replay(t, []report{
		{0, []owner{{}}, 1}, {1, []owner{{changes: 5}}, 1}, {1, []owner{{changes: 2}}, 1},
		{1, []owner{{changes: 4, released: true}}, 4}, {0, []owner{{repartitions: 1, changes: 1}}, 5},
	})
	want := map[storageapi.Partition]uint64{{Concern: "c", Generation: 1}: 5, {Concern: "c", Generation: 2}: 1}
	if got := maps.Collect(f.Changes()); !maps.Equal(got, want) {
		t.Errorf("Changes = %v, want %v", got, want)
	}
}

func TestLaggardPrefersPartitionWithOpenCutNumber(t *testing.T) {
	if got := decode(t, nil).Laggard(); got != nil {
		t.Errorf("an empty frontier waits for %v", got)
	}
	f := replay(t, []report{{0, []owner{{}, {partition: 1}}, 1}, {1, []owner{{}}, 1}, {2, []owner{{locked: true}}, 1}})
	if got := f.Laggard(); got.GetPartition() != 1 {
		t.Errorf("the frontier waits for %v, want partition 1", got)
	}
}

func TestLongWaitForBarrierKeepsStateSmall(t *testing.T) {
	const last = 4 * maxClosed
	reports := []report{{0, []owner{{}}, 1}}
	for n := uint64(1); n <= last; n++ {
		reports = append(reports, report{n, []owner{{locked: true}}, 1})
	}
	if n := len(replay(t, reports).state.GetClosed()); n != maxClosed {
		t.Errorf("%d closed cut numbers are kept, want %d", n, maxClosed)
	}
	// Both the oldest and the newest barriers still take effect.
	replay(t, append(reports, report{last, []owner{{locked: true, barrier: 4}}, 3},
		report{last, []owner{{locked: true, barrier: last + 1}}, last}))
}

func TestGarbageOnlyTakesUpItsOffset(t *testing.T) {
	garbage := []byte{0xff, 0xff, 0xff}
	f := replay(t, []report{{0, []owner{{}}, 1}})
	if err := f.Add(garbage); err != nil || f.Next() != 2 || f.CutNumber() != 1 || !f.Follows(garbage) {
		t.Errorf("next %d, cut number %d, error %v", f.Next(), f.CutNumber(), err)
	}
	if _, err := Decode(garbage); err == nil {
		t.Error("garbage was decoded as a frontier")
	}
}

func TestUnresolvedTransactionsSurviveLateReportsAndNewOwners(t *testing.T) {
	f := decode(t, nil)
	for i, step := range []struct {
		what      string
		cutNumber uint64
		owner     owner
		want      string
	}{
		{"the first owner", 0, owner{}, ""},
		{"a barrier", 1, owner{locked: true, barrier: 2, unresolved: "a1 b1 c1 c2"}, "a1 b1 c1 c2"},
		{"a late report with an earlier barrier", 1, owner{barrier: 1}, "a1 b1 c1 c2"},
		{"a resolution", 1, owner{locked: true, barrier: 2, unresolved: "a1 b1 c1"}, "a1 b1 c1"},
		{"a late report with the same barrier", 1, owner{locked: true, barrier: 2, unresolved: "a1 b1 c1 c2"}, "a1 b1 c1"},
		{"a report without a list", 1, owner{locked: true, unlisted: true}, "a1 b1 c1"},
		{"a takeover", 0, owner{takeovers: 1, locked: true}, "a1 b1 c1"},
		{"the new owner's report", 7, owner{takeovers: 1, locked: true, unresolved: "a1 b1 e0"}, "a1 b1"},
		{"the new owner's barrier", 7, owner{takeovers: 1, locked: true, barrier: 7, unresolved: "a1 e0"}, "a1 e0"},
		{"a repartitioning", 0, owner{repartitions: 1, locked: true}, "a1 e0"},
		{"one new partition without locks", 10, owner{repartitions: 1}, "a1 e0"},
		{"the other new partition", 0, owner{repartitions: 1, partition: 1}, ""},
	} {
		if err := f.Add(report{cutNumber: step.cutNumber, of: []owner{step.owner}}.encode(t, int64(i))); err != nil {
			t.Fatal(err)
		}
		f = decode(t, marshal(t, f.state))
		var names []string
		for a := range f.Unresolved() {
			names = append(names, fmt.Sprintf("%c%d", a.Txn[0], a.Number))
		}
		slices.Sort(names)
		if got := strings.Join(names, " "); got != step.want {
			t.Fatalf("after %s: unresolved %q, want %q", step.what, got, step.want)
		}
	}
}

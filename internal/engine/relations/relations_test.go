package relations

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newTable() *Table { return New(record.TopicPartition{}, statelog.New(record.TopicPartition{})) }

// update returns an update of a child of parent "p". An empty value removes the child.
func update(child, value string) *rkcyv1.Related {
	return &rkcyv1.Related{Parent: "p", Removed: value == "", Child: &rkcyv1.RelatedInstance{Key: child, Value: []byte(value)}}
}

func copies(parent *rkcyv1.Instance) (text string) {
	for _, c := range parent.GetRelated() {
		text += c.GetKey() + string(c.GetValue())
	}
	return text
}

// restored returns the table that the next owner would have.
func restored(t *Table) *Table {
	next := newTable()
	for _, key := range t.log.Keys() {
		next.Restore(t.log.Get(key).GetRelated())
	}
	return next
}

func TestApplyKeepsCopiesSortedAndParentUnchanged(t *testing.T) {
	parent := &rkcyv1.Instance{Version: 1}
	for _, step := range [][3]string{{"b", "1", "b1"}, {"a", "1", "a1b1"}, {"b", "2", "a1b2"}, {"b", "2", "a1b2"}, {"c", "", "a1b2"}, {"a", "", "b2"}} {
		before := copies(parent)
		after, changed := Apply(parent, update(step[0], step[1]))
		if copies(after) != step[2] || changed != (before != step[2]) || copies(parent) != before {
			t.Fatalf("%v on %q: got %q, changed = %v, and the original is %q", step, before, copies(after), changed, copies(parent))
		}
		parent = after
	}
}

func TestUnwrittenUpdatesSurviveUntilParentIsWritten(t *testing.T) {
	table, row := newTable(), &rkcyv1.Instance{Version: 1}
	for _, r := range []*rkcyv1.Related{update("a", "1"), update("b", "1"), update("a", "2")} {
		table.AddUnwritten(r)
	}
	if got := copies(restored(table).WithUnwritten("p", row)); got != "a2b1" {
		t.Errorf("copies %q after a takeover, want a2b1", got)
	}
	table.Written("p")
	if parent, total := table.UnwrittenBytesWith(nil); parent != 0 || total != 0 || table.log.Len() != 0 || table.WithUnwritten("p", row) != row {
		t.Errorf("%d bytes and %d state records are left", total, table.log.Len())
	}
}

func TestUndeliveredUpdateSharesRecordWithUnwrittenOne(t *testing.T) {
	table, newer := newTable(), update("a", "2")
	table.AddUnwritten(update("a", "1"))
	table.AddUndelivered(newer)
	table.RemoveUndelivered(newer)
	if got := copies(restored(table).WithUnwritten("p", &rkcyv1.Instance{Version: 1})); got != "a1" || table.UndeliveredParents() != nil {
		t.Errorf("copies %q, want the unwritten update a1", got)
	}
	table.AddUndelivered(newer)
	table.Written("p")
	if got := restored(table).Undelivered("p"); len(got) != 1 || !proto.Equal(got[0], newer) {
		t.Errorf("undelivered after the parent was written: %v", got)
	}
}

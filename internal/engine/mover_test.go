package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Without a code, the operator would be told to try again, and every attempt stops the processors.
func TestMoverReportsUndecodableRecordAsDataLoss(t *testing.T) {
	move := Move{FromPartitions: 1, Partitions: 2}
	m := NewMover(move, make([]record.AppliedOffset, move.FromPartitions))
	for name, add := range map[string]func(record.Record) error{"state": m.State, "storage": m.Change} {
		if err := add(record.Record{Key: []byte("k"), Value: []byte{0xff}, Sequence: 1}); txn.CodeOf(err) != errcode.DataLoss {
			t.Errorf("the %s record gives %v, want DATA_LOSS", name, err)
		}
	}
}

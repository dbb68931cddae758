package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Without a code, the operator would be told to try again, and every attempt stops the processors.
func TestMoverReportsUndecodableRecordAsDataLoss(t *testing.T) {
	move := Move{FromPartitions: 1, Partitions: 2}
	m := NewMover(move, make([]logrecord.AppliedOffset, move.FromPartitions))
	block := serialized(codec.Append(nil, &rkcyv1.Change{Outcomes: &rkcyv1.OutcomeBlock{Entries: []byte{0xff}}}))
	for name, err := range map[string]error{
		"state record":  m.State(logrecord.Record{Key: []byte("k"), Value: []byte{0xff}, Sequence: 1}),
		"change":        m.Change(logrecord.Record{Key: []byte("k"), Value: []byte{0xff}, Sequence: 1}),
		"outcome block": m.Change(logrecord.Record{Key: []byte{0}, Value: block, Sequence: 2}),
	} {
		if txn.CodeOf(err) != errcode.DataLoss {
			t.Errorf("the %s gives %v, want DATA_LOSS", name, err)
		}
	}
}

package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// appendChange appends the key of the change of an instance, and then the change. It writes the usual ones itself, in
// half the time of the generated encoder. A test compares the two.
func appendChange(b []byte, change *rkcyv1.Change) []byte {
	if change.Before != nil || len(change.Events) > 0 || change.Outcomes != nil || change.Pending != nil || len(change.Calls) > 0 {
		return codec.AppendTrusted(append(b, change.Key...), change)
	}
	b, c := codec.Reserve(b, 11, 2*len(change.Key)+len(change.After.Value)+len(change.TxnId))
	return putChange(c.Raw(change.Key), change).UpTo(b)
}

func putChange(c codec.Cursor, change *rkcyv1.Change) codec.Cursor {
	start := c.Text(1, change.Key).Begin(2)
	c = start
	if value := change.After.Value; len(value) > 0 {
		c = c.Length(1, len(value)).Raw(wire.View(value))
	}
	c = c.Number(2, change.After.Version).Number(5, change.After.DeletedVersion).End(start)
	c = c.Text(3, wire.View(change.TxnId)).Number(4, uint64(change.Attempt)).Number(5, uint64(change.Visit))
	return c.Number(6, uint64(change.EffectiveTimeMs)).Number(7, change.CutNumber).Number(12, uint64(change.Origin))
}

package logrecord_test

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

func TestSequence(t *testing.T) {
	e := logrecord.SequenceNumber
	for name, c := range map[string]struct{ numbers, want []uint64 }{
		"again":           {[]uint64{5, 6, 7, 6, 7, 8}, []uint64{5, 6, 7, 8}},
		"late":            {[]uint64{5, 1, 6, 2, 7}, []uint64{5, 6, 7}},
		"too early":       {[]uint64{5, 7, 8, 6, 7, 8, 9}, []uint64{5, 6, 7, 8, 9}},
		"before the next": {[]uint64{3, 4, 6, 5, 6}, []uint64{5, 6}},
		"next epoch":      {[]uint64{5, e(2, 1), 6, e(1, 1), e(2, 1), e(2, 2)}, []uint64{5, e(2, 1), e(2, 2)}},
		"gap in an epoch": {[]uint64{e(1, 2), 5, e(1, 1), e(1, 2)}, []uint64{5, e(1, 1), e(1, 2)}},
		"without numbers": {[]uint64{0, 5, 0, 9, 0}, []uint64{0, 5, 0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			var s logrecord.Sequence
			s.Begin(4)
			var got []uint64
			for i, n := range c.numbers {
				if s.Take(&logrecord.Record{Offset: int64(i), Sequence: n}) {
					got = append(got, n)
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("took %d, want %d", got, c.want)
			}
		})
	}
	var s logrecord.Sequence
	for i, r := range []logrecord.Record{
		{Sequence: 3, Writer: 1}, {Sequence: 3, Writer: 1}, // in one aggregated record
		{Sequence: 4, Writer: 1, Offset: 2},
	} {
		if !s.Take(&r) {
			t.Errorf("record %d, %+v, was rejected", i, r)
		}
	}
}

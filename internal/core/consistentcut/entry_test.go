package consistentcut

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A skimmed change is decoded only later, when an error could no longer be reported.
func FuzzSkimAgreesWithDecoder(f *testing.F) {
	for _, change := range []*rkcyv1.Change{
		{Key: "k", After: &rkcyv1.Instance{Value: make([]byte, 200), Version: 300}, TxnId: []byte("id"), Attempt: 1, CutNumber: 1 << 40},
		{Key: "ké", After: &rkcyv1.Instance{DeletedVersion: 3}, Before: []byte("old"), EffectiveTimeMs: 1 << 41},
		{Key: "k", After: &rkcyv1.Instance{Version: 1}, Origin: rkcyv1.Origin_ORIGIN_REPLACED},
	} {
		raw := codec.AppendTrusted(nil, change)
		if e := (entry{raw: raw}); !e.skim() {
			f.Errorf("%v cannot be skimmed", change)
		}
		f.Add(raw)
		for i := range min(len(raw), 24) {
			for _, b := range []byte{0, 0x0a, 0x12, 0x4a, 0x52, 0x80, 0xff} {
				damaged := append([]byte{}, raw...)
				damaged[i] = b
				f.Add(damaged)
			}
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		e := entry{raw: raw}
		if !e.skim() {
			return
		}
		want, err := logrecord.DecodeChange(raw)
		if err != nil || e.key != logrecord.Subject(want) || e.cutNumber != want.GetCutNumber() || e.origin != want.GetOrigin() ||
			e.interrupts != logrecord.Interrupts(want) {
			t.Errorf("skimmed %+v, but decoded %v, %v", e, want, err)
		}
	})
}

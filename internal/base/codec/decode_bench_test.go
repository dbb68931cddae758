package codec_test

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// BenchmarkUnmarshalRecord measures the decoding of the records that a trade causes.
func BenchmarkUnmarshalRecord(b *testing.B) {
	const key, nowMs = "0190a0e4-7b6c-7c3e-8f21-5d1c2b3a4f50", 1_800_000_000_000
	id, value := bytes.Repeat([]byte{7}, 16), bytes.Repeat([]byte{9}, 120)
	change := &rkcyv1.Change{
		Key: key, TxnId: id, Attempt: 1, Visit: 2, EffectiveTimeMs: nowMs, After: &rkcyv1.Instance{Value: value, Version: 1000},
	}
	visit := &rkcyv1.Visit{Attempt: 1, Txn: &rkcyv1.Transaction{
		Id: id, Secret: id, SubmitTimeMs: nowMs, EffectiveTimeMs: nowMs, DeadlineMs: nowMs,
		Call: &rkcyv1.Step{Function: "rpg.v1.Game.Trade", Access: rkcyv1.Access_ACCESS_WRITE, Payload: value},
	}}
	run := func(name string, m proto.Message, empty func() proto.Message) {
		raw, err := codec.Marshal(m)
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; i < b.N && err == nil; i++ {
				err = codec.UnmarshalNew(raw, empty())
			}
			if err != nil {
				b.Fatal(err)
			}
		})
	}
	run("change", change, func() proto.Message { return &rkcyv1.Change{} })
	run("visit", visit, func() proto.Message { return &rkcyv1.Visit{} })
}

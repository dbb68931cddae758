package idempotency

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestTimestamp(t *testing.T) {
	const id, ms = "01920000-0001-7abc-8def-0123456789ab", 0x019200000001
	for key, want := range map[string]bool{
		id:                                     true,
		id + "#2":                              true,
		"5:al:ce:" + id:                        true,
		"0::" + id + "#3":                      true,
		"{eu}" + id:                            true,
		"5:al:ce:{a:b}" + id + "#2":            true,
		"{eu" + id:                             false,
		"ship-" + id:                           false,
		"order:" + id:                          false,
		"4:al:ce:" + id:                        false,
		"99:" + id:                             false,
		id + "-2":                              false,
		id[:35]:                                false,
		"01920000-0001-4abc-8def-0123456789ab": false,
		"01920000-0001-7abc-0def-0123456789ab": false,
		"0192000x-0001-7abc-8def-0123456789ab": false,
	} {
		if got, ok := Timestamp(key); ok != want || ok && got != ms {
			t.Errorf("Timestamp(%q) = %d, %v; want %v", key, got, ok, want)
		}
	}
}

func TestFilterFalsePositiveRate(t *testing.T) {
	const keys = 20_000
	f := sketch.NewBloom(3 * keys)
	for i := range keys {
		AddTerms(f, []int64{DigestOf(fmt.Sprint("old", i)).Hash()})
	}
	positives := 0
	for i := range keys {
		if !f.MayContain(filterHash(DigestOf(fmt.Sprint("old", i)).Hash())) {
			t.Fatalf("key %d is missing", i)
		}
		if f.MayContain(filterHash(DigestOf(fmt.Sprint("new", i)).Hash())) {
			positives++
		}
	}
	if positives > keys/1000 {
		t.Errorf("%d false positives in %d keys", positives, keys)
	}
}

func TestScanKeepsKeysEvictedMeanwhile(t *testing.T) {
	s := NewStore()
	s.Start(nil, 1<<10)
	number := uint64(0)
	addAndEvict := func(key string) {
		s.Add(DigestOf(key), &rkcyv1.IdempotencyRecord{Key: key}, nil)
		number++
		s.Finish(number, 1)
		s.Evict(number, 2, 0)
	}
	addAndEvict("expired")
	addAndEvict("scanned")
	scan := s.BeginScan()
	AddTerms(scan, []int64{DigestOf("scanned").Hash()})
	addAndEvict("meanwhile")
	s.EndScan(scan)
	for key, want := range map[string]bool{"expired": false, "scanned": true, "meanwhile": true, "new": false} {
		if got := s.NeedsLookup(key); got != want {
			t.Errorf("NeedsLookup(%q) = %v, want %v", key, got, want)
		}
	}
}

func TestRecordKeepsEveryField(t *testing.T) {
	want := &rkcyv1.IdempotencyRecord{
		Key: "k", Fingerprint: []byte("f"), TxnId: []byte("t"), Signature: []byte("s"), Redrive: 3,
		Outcome: &rkcyv1.Response{Attempts: 2},
	}
	fields := want.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		// Skip the "waiters", "accepted" and "saga" fields, which are set only while a transaction
		// is running.
		if f := fields.Get(i); f.Name() != "waiters" && f.Name() != "accepted" && f.Name() != "saga" && !want.ProtoReflect().Has(f) {
			t.Errorf("add the field %s to Builder.Add and to this test", f.Name())
		}
	}
	s, d := NewStore(), DigestOf("k")
	want.Outcome.TxnId = want.GetTxnId()
	outcome, err := proto.Marshal(want.GetOutcome())
	if err != nil {
		t.Fatal(err)
	}
	s.Add(Digest{}, nil, outcome) // a record without a key
	s.Add(d, want, outcome)
	for _, block := range []string{"open", "finished"} {
		if got, err := s.Find("k", d); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s block: Find = %v, %v; want %v", block, got, err, want)
		}
		s.Finish(1, 1)
	}
}

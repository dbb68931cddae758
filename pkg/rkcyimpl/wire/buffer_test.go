package wire_test

import (
	"bytes"
	"runtime"
	"strings"
	"testing"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestBufferKeepsEncodingsUntilItIsFull(t *testing.T) {
	for size := range 700 {
		b := wire.NewBuffer(size)
		var got, want [][]byte
		for n := 0; n < 100; n++ {
			m := &rkcyv1.Step{Key: strings.Repeat("k", n), Result: &rkcyv1.StepResult{Version: 1 << n}}
			raw := b.Put(m)
			if raw == nil {
				break
			}
			if cap(raw) != len(raw) {
				t.Fatalf("size %d: an append to encoding %d would overwrite the next", size, n)
			}
			encoded, _ := proto.Marshal(m)
			got, want = append(got, raw), append(want, encoded)
		}
		if len(got) == 100 || size > 2*wire.Slack && len(got) == 0 {
			t.Fatalf("size %d: the buffer has taken %d messages", size, len(got))
		}
		for i := range got {
			if !bytes.Equal(got[i], want[i]) {
				t.Fatalf("size %d: encoding %d is %q, want %q", size, i, got[i], want[i])
			}
		}
	}
}

func TestBufferTakesOnlyPlainMessages(t *testing.T) {
	b := wire.NewBuffer(1000)
	if raw := b.Put(&rkcyv1.Step{Key: "a\x00"}); raw != nil {
		t.Errorf("a string with NUL has the encoding %q", raw)
	}
	if raw := b.Put(&rkcyv1.Step{}); raw == nil || len(raw) > 0 {
		t.Errorf("an empty message has the encoding %#v, want one that is empty but not nil", raw)
	}
}

var holderType = wire.NewType()

func TestHeapReleasesLargeValues(t *testing.T) {
	type large [1 << 20]byte
	type holder struct{ value *large }
	var h wire.Heap
	value := new(large)
	wire.New[holder](&h, holderType).value = value
	watched := weak.Make(value)

	h.Account(100)
	runtime.GC()
	if watched.Value() == nil {
		t.Fatal("the test is void: a chunk in use has not kept its earlier values")
	}
	h.Account(len(large{}))
	runtime.GC()
	if watched.Value() != nil {
		t.Error("the Heap still keeps the value in memory")
	}
	runtime.KeepAlive(&h)
}

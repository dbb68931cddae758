package wire_test

import (
	"bytes"
	"fmt"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// usual returns messages that the encoders handle without the library, with values of size bytes.
func usual(size int) []proto.Message {
	value, id := make([]byte, size), bytes.Repeat([]byte{7}, 16)
	return []proto.Message{
		&rkcyv1.Change{Key: "k", After: &rkcyv1.Instance{Value: value}, TxnId: id, EffectiveTimeMs: -1},
		&rkcyv1.Response{TxnId: id, Value: value},
		&rkcyv1.Transaction{
			Id: id, ReplyTo: &rkcyv1.ReplyTo{Partition: -1, Busy: true}, Call: &rkcyv1.Step{Function: "f", Payload: value},
			Idempotency: &rkcyv1.Idempotency{Key: "k", Coordinator: &rkcyv1.Participant{}},
		},
		&rkcyv1.StepList{Steps: []*rkcyv1.Step{{Key: "k", Result: &rkcyv1.StepResult{Value: value}}, {Result: &rkcyv1.StepResult{}}, {}}},
		&rkcyv1.Visit{
			Txn:   &rkcyv1.Transaction{Id: id, ReplyTo: &rkcyv1.ReplyTo{}, Call: &rkcyv1.Step{Function: "f"}},
			Steps: []*rkcyv1.Step{{Key: "k", Result: &rkcyv1.StepResult{Value: value}}, {}}, Participants: []*rkcyv1.Participant{{Topic: "t"}, {}}, Target: &rkcyv1.Step{},
			Hints: []*rkcyv1.Step{{Key: "k"}, {}},
		},
	}
}

// checkEncode compares an encoder with the library.
func checkEncode(t *testing.T, what string, m proto.Message) {
	t.Helper()
	var got []byte
	var err error
	switch v := m.(type) {
	case *rkcyv1.Change:
		got, err = wire.AppendChange([]byte("before"), v)
	case *rkcyv1.Response:
		got, err = wire.AppendResponse([]byte("before"), v)
	case *rkcyv1.StepList:
		if len(v.GetSteps()) == 0 {
			return // a response without calls omits the field
		}
		got, err = wire.AppendCalls([]byte("before"), v.GetSteps(), true)
		calls, wantErr := proto.Marshal(&rkcyv1.StepList{Steps: v.GetSteps()})
		if (err != nil) != (wantErr != nil) {
			t.Errorf("%s: got %v; protobuf says %v", what, err, wantErr)
		}
		response, list := &rkcyv1.Response{}, &rkcyv1.StepList{}
		if err == nil && (proto.Unmarshal(bytes.TrimPrefix(got, []byte("before")), response) != nil || len(response.GetCalls()) != len(calls) ||
			proto.Unmarshal(response.GetCalls(), list) != nil || !proto.Equal(list, &rkcyv1.StepList{Steps: v.GetSteps()})) {
			t.Errorf("%s: got %.200x; protobuf makes the calls %.200x", what, got, calls)
		}
		return
	case *rkcyv1.Visit:
		got, err = wire.AppendVisit([]byte("before"), v)
		m = &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}
	case *rkcyv1.Transaction:
		first := &rkcyv1.Visit{Txn: v, Attempt: 1, CheckIdempotency: v.GetIdempotency() != nil, CutNumber: 1 << 40}
		got, err = wire.AppendVisit([]byte("before"), first)
		m = &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: first}}
	}
	want, wantErr := proto.MarshalOptions{}.MarshalAppend([]byte("before"), m)
	if (err != nil) != (wantErr != nil) {
		t.Errorf("%s: got %v; protobuf says %v", what, err, wantErr)
	}
	// Map order is undefined, so the bytes may differ.
	if v := m.ProtoReflect().New().Interface(); err == nil && !bytes.Equal(got, want) &&
		(len(got) != len(want) || proto.Unmarshal(got[len("before"):], v) != nil || !proto.Equal(v, m)) {
		t.Errorf("%s: got %.200x; protobuf makes %.200x", what, got, want)
	}
}

// vary changes one field of m or its nested messages at a time, and calls check after each change.
func vary(m protoreflect.Message, check func(what string)) {
	m.SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	check(fmt.Sprint("an unknown field in ", m.Descriptor().Name()))
	m.SetUnknown(nil)
	full := filled(m.New(), 2).ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		had, was := m.Has(fd), m.Get(fd)
		if had && fd.Message() != nil {
			if fd.IsList() {
				vary(was.List().Get(0).Message(), check)
			} else {
				vary(was.Message(), check)
			}
			continue
		}
		m.Set(fd, full.Get(fd))
		check(string(fd.FullName()))
		if fd.Kind() == protoreflect.StringKind {
			m.Set(fd, protoreflect.ValueOfString("\xff"))
			check(string(fd.FullName()) + " is not UTF-8")
		}
		if m.Clear(fd); had {
			m.Set(fd, was)
		}
	}
}

// The encoders lose no field, including fields added to the protocol later.
func TestEncodeEveryField(t *testing.T) {
	for _, m := range usual(5) {
		vary(m.ProtoReflect(), func(what string) { checkEncode(t, what, m) })
	}
}

// The length prefix grows by one byte at each of these sizes.
func TestEncodeLengths(t *testing.T) {
	for _, around := range []int{1 << 7, 1 << 14, 1 << 21} {
		for size := around - 64; size <= around; size++ {
			for _, m := range usual(size) {
				checkEncode(t, fmt.Sprint(size, " bytes"), m)
			}
		}
	}
}

func FuzzEncode(f *testing.F) {
	seed(f)
	for _, m := range usual(200) {
		f.Add(marshal(f, m))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		for _, m := range usual(0) {
			if proto.Unmarshal(raw, m) == nil {
				checkEncode(t, "any message", m)
			}
		}
	})
}

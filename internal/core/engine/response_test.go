package engine

import (
	"bytes"
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// setEveryField gives each field of m a value, so that fields added to the protocol are tested too.
func setEveryField[M proto.Message](message M) M {
	m := message.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		switch fd := m.Descriptor().Fields().Get(i); {
		case fd.IsMap():
			m.Mutable(fd).Map().Set(protoreflect.ValueOf("a").MapKey(), protoreflect.ValueOf("b"))
		case fd.IsList():
			list := m.Mutable(fd).List()
			list.Append(list.NewElement())
		case fd.Message() != nil:
			m.Mutable(fd)
		default:
			m.Set(fd, protoreflect.ValueOf(map[protoreflect.Kind]any{
				protoreflect.StringKind: "a", protoreflect.BytesKind: []byte{1}, protoreflect.BoolKind: true,
				protoreflect.EnumKind: protoreflect.EnumNumber(1), protoreflect.Int64Kind: int64(1), protoreflect.Uint64Kind: uint64(1),
				protoreflect.Int32Kind: int32(1), protoreflect.Uint32Kind: uint32(1), protoreflect.Fixed32Kind: uint32(1),
			}[fd.Kind()]))
		}
	}
	return message
}

func TestListedCallsLoseOnlyTheirValues(t *testing.T) {
	for _, level := range []detail{complete, recorded, outline} {
		s := setEveryField(&rkcyv1.Step{})
		s.Result = setEveryField(&rkcyv1.StepResult{})
		s.Payload, s.OmittedPayloadBytes = make([]byte, maxRecordedPayload+1), 0
		want := &rkcyv1.StepList{Steps: []*rkcyv1.Step{proto.CloneOf(s), {}}}
		want.Steps[0].Result.Cancelled = nil
		if level == outline {
			want.Steps[0].Payload, want.Steps[0].Result.Value = nil, nil
		}
		if level == recorded {
			want.Steps[0].Payload, want.Steps[0].OmittedPayloadBytes = nil, maxRecordedPayload+1
		}
		r, got := &rkcyv1.Response{}, &rkcyv1.StepList{}
		if err := proto.Unmarshal(new(details).appendCalls(nil, []*rkcyv1.Step{s, {}}, level), r); err != nil {
			t.Fatal(err)
		}
		if err := proto.Unmarshal(r.GetCalls(), got); err != nil || !proto.Equal(got, want) || r.GetOutline() != (level == outline) {
			t.Errorf("level %d: got %v, %v; want %v", level, got, err, want)
		}
	}
}

// withEachField returns copies of base that each have one more field, and one that has all. The encoders have shortcuts
// for messages that lack most fields.
func withEachField[M proto.Message](base M) []M {
	full := setEveryField(proto.CloneOf(base))
	all := []M{base, full}
	full.ProtoReflect().Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		m := proto.CloneOf(base)
		m.ProtoReflect().Set(fd, v)
		all = append(all, m)
		return true
	})
	return all
}

func TestOutlineKeepsEachFieldOfACall(t *testing.T) {
	calls := withEachField(&rkcyv1.Step{Result: &rkcyv1.StepResult{}})
	for _, result := range withEachField(&rkcyv1.StepResult{}) {
		calls = append(calls, &rkcyv1.Step{Concern: "c", Result: result})
	}
	for size := maxBriefText - 2; size < 2*maxBriefText; size++ {
		result := &rkcyv1.StepResult{Version: math.MaxUint64}
		key := strings.Repeat("k", size)
		calls = append(calls, &rkcyv1.Step{Concern: "c", Key: key, Command: "c", Access: -1, Trusted: true, Result: result})
	}
	want := proto.CloneOf(&rkcyv1.StepList{Steps: calls})
	for _, s := range want.Steps {
		s.Payload, s.OmittedPayloadBytes, s.Result.Value, s.Result.Cancelled = nil, 0, nil, nil
	}
	r, got := &rkcyv1.Response{}, &rkcyv1.StepList{}
	if err := proto.Unmarshal(new(details).appendCalls(nil, calls, outline), r); err != nil {
		t.Fatal(err)
	}
	if err := proto.Unmarshal(r.GetCalls(), got); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestRecordedTransactionOnlyDescribesTheRequest(t *testing.T) {
	for _, in := range withEachField(&rkcyv1.Transaction{Call: &rkcyv1.Step{}}) {
		if in.Idempotency != nil {
			in.Idempotency = setEveryField(&rkcyv1.Idempotency{})
		}
		want := &rkcyv1.Transaction{
			Id: in.Id, SubmitTimeMs: in.SubmitTimeMs, DeadlineMs: in.DeadlineMs, EffectiveTimeMs: txnstate.DueMs(in), Mode: in.Mode,
			Call: in.Call, Headers: in.Headers, Explain: in.Explain, Request: in.Request,
			Caller: in.Caller, CallerName: in.CallerName, CallerTenant: in.CallerTenant, EndUser: in.EndUser, System: in.System,
		}
		if in.Idempotency != nil {
			want.Idempotency = &rkcyv1.Idempotency{Key: in.Idempotency.Key}
		}
		r, got := &rkcyv1.Response{}, &rkcyv1.Transaction{}
		if err := proto.Unmarshal(new(details).appendTxn(nil, in, recorded), r); err != nil {
			t.Fatal(err)
		}
		if err := proto.Unmarshal(r.GetTxn(), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
}

func TestChangeIsEncodedAsByTheRuntime(t *testing.T) {
	changes := withEachField(&rkcyv1.Change{After: &rkcyv1.Instance{}})
	for _, after := range withEachField(&rkcyv1.Instance{Value: make([]byte, 200)}) {
		changes = append(changes, &rkcyv1.Change{Key: "key", After: after, EffectiveTimeMs: -1})
	}
	for _, change := range changes {
		want, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte(change.Key), change)
		if got := appendChange(nil, change); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%v: got %q, %v; want %q", change, got, err, want)
		}
	}
}

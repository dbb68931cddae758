package engine

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// setEveryField gives each field of m a value, so that fields added to the protocol are tested too.
func setEveryField[M proto.Message](message M) M {
	m := message.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		switch fd := m.Descriptor().Fields().Get(i); {
		case fd.IsList():
			m.Mutable(fd).List().AppendMutable()
		case fd.Message() != nil:
			m.Mutable(fd)
		default:
			m.Set(fd, protoreflect.ValueOf(map[protoreflect.Kind]any{
				protoreflect.StringKind: "a", protoreflect.BytesKind: []byte{1}, protoreflect.BoolKind: true,
				protoreflect.EnumKind: protoreflect.EnumNumber(1), protoreflect.Int64Kind: int64(1), protoreflect.Uint64Kind: uint64(1),
				protoreflect.Int32Kind: int32(1), protoreflect.Uint32Kind: uint32(1),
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
		if err := proto.Unmarshal(appendCalls(nil, []*rkcyv1.Step{s, {}}, level), r); err != nil {
			t.Fatal(err)
		}
		if err := proto.Unmarshal(r.GetCalls(), got); err != nil || !proto.Equal(got, want) || r.GetOutline() != (level == outline) {
			t.Errorf("level %d: got %v, %v; want %v", level, got, err, want)
		}
	}
}

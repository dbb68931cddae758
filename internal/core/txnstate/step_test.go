package txnstate

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newTransaction(s txn.Step) (*rkcyv1.Transaction, error) {
	return NewTransaction(txn.ID{1}, s, time.UnixMilli(1000), time.UnixMilli(2000))
}

func TestNewTransactionRejectsInvalidSteps(t *testing.T) {
	payload := func(m proto.Message) func(*txn.Step) { return func(s *txn.Step) { s.Payload = m } }
	for name, c := range map[string]struct {
		spoil func(*txn.Step)
		want  string
	}{
		"a start time":         {func(s *txn.Step) { s.NotBefore = time.UnixMilli(5000) }, "pass the step to ScheduleCall"},
		"no concern":           {func(s *txn.Step) { s.Concern = "" }, "a Concern and a command"},
		"no command":           {func(s *txn.Step) { s.Command = "" }, "a Concern and a command"},
		"function and command": {func(s *txn.Step) { s.Function = "f" }, "both a function and a command"},
		"name not UTF-8":       {func(s *txn.Step) { s.Command = "\xff" }, "not valid UTF-8"},
		"no key":               {func(s *txn.Step) { s.Key = "" }, "key is empty"},
		"long key":             {func(s *txn.Step) { s.Key = strings.Repeat("k", txnlimit.MaxKeyBytes+1) }, "at most 512"},
		"key not UTF-8":        {func(s *txn.Step) { s.Key = "\xff" }, "not valid UTF-8"},
		"key with NUL":         {func(s *txn.Step) { s.Key = "a\x00" }, "NUL"},
		"external call":        {func(s *txn.Step) { s.IsExternal = true }, "call it from a saga"},
		"saga of a command":    {func(s *txn.Step) { s.Saga = true }, "a saga must call a function"},
		"too many versions": {func(s *txn.Step) {
			s.Precondition = &txn.Precondition{OtherThan: make([]uint64, txnlimit.MaxPreconditionVersions+1)}
		}, "at most 64"},
		"text with NUL":     {payload(&rkcyv1.UpdatePayload{Paths: []string{"a\x00b"}}), "field paths contains a NUL"},
		"nested NUL":        {payload(&rkcyv1.Visit{Participants: []*rkcyv1.Participant{{Topic: "\x00"}}}), "field topic contains a NUL"},
		"NUL in a map":      {payload(&rkcyv1.Error{Details: map[string]string{"a": "\x00"}}), "field value contains a NUL"},
		"NUL as map key":    {payload(&rkcyv1.Error{Details: map[string]string{"\x00": "a"}}), "field key contains a NUL"},
		"text not UTF-8":    {payload(&rkcyv1.UpdatePayload{Paths: []string{"\xff"}}), "UTF-8"},
		"bad update":        {payload(rkcyimpl.UpdatePayload(&rkcyv1.Participant{Topic: "\xff"}, txn.AllFields)), "UTF-8"},
		"update of nothing": {payload(rkcyimpl.UpdatePayload(&rkcyv1.Participant{Topic: "t"})), "names no field"},
	} {
		s := txn.Step{Concern: "thing", Key: "k", Command: "Do"}
		c.spoil(&s)
		if got, err := newTransaction(s); txn.CodeOf(err) != errcode.InvalidArgument || got != nil ||
			!strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, %v; want INVALID_ARGUMENT with %q", name, got, err, c.want)
		}
	}
}

func TestTimesAreRoundedTowardSafety(t *testing.T) {
	got, err := NewTransaction(txn.ID{1}, txn.Step{Function: "f"}, time.UnixMicro(1_000_700), time.UnixMicro(2_000_700))
	if err != nil || got.GetSubmitTimeMs() != 1000 || got.GetEffectiveTimeMs() != 1000 || got.GetDeadlineMs() != 2000 {
		t.Errorf("got %v, %v", got, err)
	}
	for start, want := range map[time.Time]int64{time.UnixMicro(1_000_200): 1001, {}: 0} {
		call, err := schedulePayload("n", txn.Step{Function: "f", NotBefore: start}, false)
		if err != nil || call.GetNotBeforeMs() != want {
			t.Errorf("%v: got %v, %v; want %d", start, call, err, want)
		}
	}
}

// A client may choose the time with a Timestamp, whose seconds overflow as milliseconds: 1<<62 would start at once.
func TestStartTimeOutOfRangeIsRefused(t *testing.T) {
	for _, seconds := range []int64{1 << 62, 1<<63/1000 - 1, 1 << 40, -1 << 62} {
		if got, err := schedulePayload("n", txn.Step{Function: "f", NotBefore: time.Unix(seconds, 0)}, false); err == nil {
			t.Errorf("%d s: got %v, %v", seconds, got, err)
		}
	}
}

func TestNewTransactionCarriesItsStep(t *testing.T) {
	id, p := txn.ID{1}, &txn.Precondition{Exists: true}
	got, err := newTransaction(txn.Step{
		Function: "f", Saga: true, Payload: &rkcyv1.Visit{Attempt: 5}, Precondition: p,
	})
	want := &rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: 1000, DeadlineMs: 2000, EffectiveTimeMs: 1000, Mode: rkcyv1.Mode_MODE_SAGA,
		Call: &rkcyv1.Step{Function: "f", Payload: []byte{0x10, 5}, Precondition: p},
	}
	if err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

// A submitted payload loses its unknown fields, since they cannot be stored. The call of a function keeps them.
func TestPayloadsDropUnknownFields(t *testing.T) {
	in := &rkcyv1.Participant{Topic: "t"}
	want, err := proto.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	in.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1))
	if _, got, err := (*Scratch)(nil).encodePayload(in, false); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the payload is %x, %v; want %x", got, err, want)
	}
	if got := rkcyimpl.UpdatePayload(in, txn.AllFields).(interface{ GetValue() []byte }).GetValue(); !bytes.Equal(got, want) {
		t.Errorf("update has %x, want %x", got, want)
	}
	for _, a := range []*Scratch{nil, {}} { // a replay has no scratch memory
		call := &rkcyv1.Step{}
		if _, err := a.EncodeStep(call, &txn.Step{Function: "f", Payload: in}, false); err != nil ||
			len(call.GetPayload()) != proto.Size(in) {
			t.Errorf("the payload of a call is %x, %v", call.GetPayload(), err)
		}
	}
}

func TestStepSizeIsAnUpperBound(t *testing.T) {
	name, value := strings.Repeat("n", 100), make([]byte, txnlimit.MaxRecordBytes/2-1000) // two values fill a record
	key := strings.Repeat("k", txnlimit.MaxKeyBytes)
	full := &rkcyv1.StepResult{Value: value, Version: 1 << 63}
	for i, s := range []*rkcyv1.Step{
		{},
		{Concern: name, Key: key, Command: name, Payload: value, Access: rkcyv1.Access_ACCESS_READ, NewKey: true, Result: full},
		{
			Concern: name, Key: key, Command: name, Payload: value, Compensation: name, CompensateWithResult: true,
			NewKey: true, Result: &rkcyv1.StepResult{Value: value, Version: 1 << 63, Undone: true},
		},
		{Concern: name, Key: key, Command: name, Owner: name, Result: &rkcyv1.StepResult{Error: &rkcyv1.Error{Message: name}}},
		{Wait: &rkcyv1.Wait{DurationMs: 1 << 60, UntilMs: 1 << 60}, Result: &rkcyv1.StepResult{TimeMs: 1 << 60}},
	} {
		if bound, size := StepSize(s), proto.Size(&rkcyv1.StepList{Steps: []*rkcyv1.Step{s}}); bound < size {
			t.Errorf("step %d takes %d bytes, but its bound is %d", i, size, bound)
		}
	}
}

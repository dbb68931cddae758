package txnplan

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestSkips(t *testing.T) {
	result := &rkcyv1.PlatformConfig{Name: "n", EdgeSlots: 5, Concerns: []*rkcyv1.ConcernConfig{{ProcessRetentionMs: -3}}}
	value, err := proto.Marshal(result)
	if err != nil {
		t.Fatal(err)
	}
	results := []*rkcyv1.StepResult{{Value: value}}
	on := func(path, op, value string) *rkcyv1.Condition {
		return &rkcyv1.Condition{FromType: "rkcy.v1.PlatformConfig", FromPath: path, Operator: Operators[op], Value: value}
	}
	for _, c := range []struct {
		on   []*rkcyv1.Condition
		want bool
	}{
		{nil, false},
		{[]*rkcyv1.Condition{on("name", "==", "n")}, true},
		{[]*rkcyv1.Condition{on("name", "!=", "n")}, false},
		{[]*rkcyv1.Condition{on("name", "<", "o")}, true},
		{[]*rkcyv1.Condition{on("edge_slots", "==", "5")}, true},
		{[]*rkcyv1.Condition{on("edge_slots", ">=", "5")}, true},
		{[]*rkcyv1.Condition{on("edge_slots", ">", "5")}, false},
		{[]*rkcyv1.Condition{on("edge_slots", "<=", "4")}, false},
		{[]*rkcyv1.Condition{on("edge_slots", "set", "")}, true},
		{[]*rkcyv1.Condition{on("environment", "not set", "")}, true},
		{[]*rkcyv1.Condition{on("environment", "==", "")}, true},
		{[]*rkcyv1.Condition{on("concerns", "set", "")}, true},
		{[]*rkcyv1.Condition{on("name", "==", "n"), on("edge_slots", "==", "6")}, false},
		{[]*rkcyv1.Condition{on("name", "==", "n"), on("edge_slots", "==", "5")}, true},
	} {
		got, err := Skips(&rkcyv1.Step{SkipWhen: c.on}, results)
		if err != nil || got != c.want {
			t.Errorf("%v: got %v, %v", c.on, got, err)
		}
	}
	for name, c := range map[string]*rkcyv1.Condition{
		"no operator":    on("name", "", "n"),
		"no field":       on("nome", "==", "n"),
		"empty path":     on("", "==", "n"),
		"list":           on("concerns", "==", "n"),
		"not a number":   on("edge_slots", "==", "n"),
		"unknown type":   {FromType: "no.Such", FromPath: "x", Operator: Operators["=="]},
		"step not run":   {FromStep: 3, FromType: "rkcy.v1.PlatformConfig", FromPath: "name", Operator: Operators["=="]},
		"new operator":   {FromType: "rkcy.v1.PlatformConfig", FromPath: "name", Operator: 99, Value: "n"},
		"enum as a name": {FromType: "rkcy.v1.Error", FromPath: "code", Operator: Operators["=="], Value: "CODE_INTERNAL"},
		"invalid bool":   {FromType: "rkcy.v1.Marker", FromPath: "commit", Operator: Operators["=="], Value: "yes"},
	} {
		if _, err := Skips(&rkcyv1.Step{SkipWhen: []*rkcyv1.Condition{c}}, results); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestCompareByKind(t *testing.T) {
	fields := (&rkcyv1.SuspendedVisit{}).ProtoReflect().Descriptor().Fields()
	for _, c := range []struct {
		field protoreflect.Name
		have  protoreflect.Value
		text  string
		want  int
	}{
		{"sequence", protoreflect.ValueOfUint64(1 << 63), "9223372036854775807", 1},
		{"due_ms", protoreflect.ValueOfInt64(-1), "1", -1},
		{"placeholder", protoreflect.ValueOfBool(true), "true", 0},
		{"placeholder", protoreflect.ValueOfBool(false), "true", -1},
		{"access", protoreflect.ValueOfEnum(1), "1", 0},
	} {
		if got, err := orderOf(fields.ByName(c.field), c.have, c.text); err != nil || got != c.want {
			t.Errorf("%s: got %d, %v", c.field, got, err)
		}
	}
}

// The decimal value of a condition on a float field is parsed with 32-bit precision.
func TestSkipsOnAFloat(t *testing.T) {
	value, err := proto.Marshal(wrapperspb.Float(0.1))
	if err != nil {
		t.Fatal(err)
	}
	skip, err := Skips(&rkcyv1.Step{SkipWhen: []*rkcyv1.Condition{
		{FromType: "google.protobuf.FloatValue", FromPath: "value", Operator: Operators["=="], Value: "0.1"},
	}}, []*rkcyv1.StepResult{{Value: value}})
	if err != nil || !skip {
		t.Errorf("0.1 is not 0.1: %v, %v", skip, err)
	}
}

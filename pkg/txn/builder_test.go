package txn_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestBuildRejectsInvalidSteps(t *testing.T) {
	add := func(s txn.Step) func(*txn.Builder) { return func(b *txn.Builder) { b.AddStep(s) } }
	with := func(change func(*txn.Step)) func(*txn.Builder) {
		s := txn.Step{Concern: "thing", Key: "k", Command: "Do", Payload: &rkcyv1.Visit{}}
		change(&s)
		return add(s)
	}
	bind := func(fromPath, toPath string) func(*txn.Builder) {
		return func(b *txn.Builder) {
			one, two := txn.Add(b, txntest.VisitStep("a")), txn.Add(b, txntest.VisitStep("b"))
			txn.Bind(b, one, fromPath, two, toPath)
		}
	}
	for name, c := range map[string]struct {
		fill func(*txn.Builder)
		want string
	}{
		"no step":           {func(*txn.Builder) {}, "no step"},
		"no concern":        {with(func(s *txn.Step) { s.Concern = "" }), "must name a Concern"},
		"no command":        {with(func(s *txn.Step) { s.Command = "" }), "must name a Concern"},
		"no key":            {with(func(s *txn.Step) { s.Key = "" }), "key is empty"},
		"long key":          {with(func(s *txn.Step) { s.Key = strings.Repeat("k", txnplan.MaxKeyBytes+1) }), "at most 512"},
		"key not UTF-8":     {with(func(s *txn.Step) { s.Key = "\xff" }), "not valid UTF-8"},
		"key with NUL":      {with(func(s *txn.Step) { s.Key = "a\x00" }), "NUL"},
		"text with NUL":     {with(func(s *txn.Step) { s.Payload = &rkcyv1.UpdatePayload{Paths: []string{"a\x00b"}} }), "field paths contains a NUL"},
		"nested NUL":        {with(func(s *txn.Step) { s.Payload = &rkcyv1.Visit{Participants: []*rkcyv1.Participant{{Topic: "\x00"}}} }), "field topic contains a NUL"},
		"NUL in a map":      {with(func(s *txn.Step) { s.Payload = &rkcyv1.Error{Details: map[string]string{"a": "\x00"}} }), "field value contains a NUL"},
		"NUL as map key":    {with(func(s *txn.Step) { s.Payload = &rkcyv1.Error{Details: map[string]string{"\x00": "a"}} }), "field key contains a NUL"},
		"text not UTF-8":    {with(func(s *txn.Step) { s.Payload = &rkcyv1.UpdatePayload{Paths: []string{"\xff"}} }), "UTF-8"},
		"bad update":        {with(func(s *txn.Step) { s.Payload = txn.UpdatePayload(&rkcyv1.Participant{Topic: "\xff"}, txn.AllFields) }), "UTF-8"},
		"update of nothing": {with(func(s *txn.Step) { s.Payload = txn.UpdatePayload(&rkcyv1.Participant{Topic: "t"}) }), "names no field"},
		"after a later step": {func(b *txn.Builder) {
			one, two := txn.Add(b, txntest.VisitStep("a")), txn.Add(b, txntest.VisitStep("b"))
			txn.After(b, one, two)
		}, "step 0 cannot run after step 1"},
		"after itself": {func(b *txn.Builder) {
			one := txn.Add(b, txntest.VisitStep("a"))
			txn.After(b, one, one)
		}, "step 0 cannot run after step 0"},
		"after another builder's": {func(b *txn.Builder) {
			txn.After(b, txn.Add(b, txntest.VisitStep("a")), txn.Add(txn.New(), txntest.VisitStep("b")))
		}, "txn.After: a step belongs to another builder"},
		"too many steps": {func(b *txn.Builder) {
			for range txnplan.MaxSteps + 1 {
				b.AddStep(txntest.VisitStep("k").Step)
			}
		}, "at most 16384"},
		"unknown source field":   {bind("nope", "attempt"), `has no field "nope"`},
		"unknown target field":   {bind("attempt", "nope"), `has no field "nope"`},
		"path through a scalar":  {bind("attempt.x", "attempt"), "not a message"},
		"path through a list":    {bind("participants.topic", "attempt"), "not a message"},
		"other scalar":           {bind("attempt", "txn.id"), "differ in type"},
		"list to single":         {bind("participants", "txn"), "differ in type"},
		"message to scalar":      {bind("", "attempt"), "differ in type"},
		"other message":          {bind("txn", ""), "differ in type"},
		"list of other messages": {bind("participants", "results"), "differ in type"},
		"map to list":            {bind("txn.headers", "results"), "differ in type"},
		"enum to number":         {bind("txn.mode", "attempt"), "differ in type"},
		"result of a later step": {func(b *txn.Builder) {
			one, two := txn.Add(b, txntest.VisitStep("a")), txn.Add(b, txntest.VisitStep("b"))
			txn.Bind(b, two, "", one, "")
		}, "only use the results of earlier steps"},
		"its own result": {func(b *txn.Builder) { one := txn.Add(b, txntest.VisitStep("a")); txn.Bind(b, one, "", one, "") }, "only use the results of earlier steps"},
		"step of another builder": {func(b *txn.Builder) {
			txn.Bind(b, txn.Add(txn.New(), txntest.VisitStep("a")), "", txn.Add(b, txntest.VisitStep("b")), "")
		}, "another builder"},
		"no payload to bind to": {func(b *txn.Builder) {
			one := txn.Add(b, txntest.VisitStep("a"))
			txn.Bind(b, one, "", txn.Add(b, txn.NewStep("thing", "b", "Do", rkcyv1.Access_ACCESS_WRITE, nil, txntest.NewVisit)), "")
		}, "has no payload"},
	} {
		t.Run(name, func(t *testing.T) {
			b := txn.New()
			c.fill(b)
			got, err := txntest.Build(b)
			if txn.CodeOf(err) != errcode.InvalidArgument || got != nil {
				t.Fatalf("%v, %v; want INVALID_ARGUMENT", got, err)
			}
			if !strings.Contains(err.Error(), c.want) {
				t.Errorf("%q does not contain %q", err, c.want)
			}
		})
	}
}

func TestBuildReportsEveryError(t *testing.T) {
	b := txn.New()
	b.AddStep(txn.Step{Concern: "thing", Key: "", Command: "Do"})
	b.AddStep(txn.Step{Concern: "", Key: "k", Command: "Do"})
	one, two := txn.Add(b, txntest.VisitStep("a")), txn.Add(b, txntest.VisitStep("b"))
	txn.Bind(b, one, "nope", two, "")
	_, err := txntest.Build(b)
	for _, want := range []string{"step 0", "step 1", "txn.Bind from step 2 to step 3"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not name %s", err, want)
		}
	}
}

func TestBuilderCannotBeReused(t *testing.T) {
	b := txn.New()
	txn.Add(b, txntest.VisitStep("k"))
	if _, err := txntest.Build(b); err != nil {
		t.Fatal(err)
	}
	if _, err := txntest.Build(b); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("a second transaction from one builder: %v", err)
	}
}

func TestBuildAtTheLimits(t *testing.T) {
	b := txn.New()
	for range txnplan.MaxSteps {
		b.AddStep(txn.Step{Concern: "thing", Key: strings.Repeat("k", txnplan.MaxKeyBytes), Command: "Do"})
	}
	got, err := txntest.Build(b)
	if err != nil {
		t.Fatal(err)
	}
	if n := len(got.GetVisits()); n != 1 {
		t.Errorf("%d visits to one instance", n)
	}
}

// The built transaction contains the steps as they were added, and passes CheckVisit.
func TestBuildCarriesSteps(t *testing.T) {
	b := txn.New()
	one := txn.Add(b, txntest.VisitStep("a"))
	two := txn.Add(b, txn.NewStep("other", "b", "Look", rkcyv1.Access_ACCESS_READ, &rkcyv1.Visit{Attempt: 5}, txntest.NewVisit))
	txn.Bind(b, one, "txn.id", two, "txn.id")
	id := txn.NewID()
	reply := &rkcyv1.ReplyTo{Partition: 3, Edge: 4}
	got, err := b.Build(id, time.UnixMilli(1000), time.UnixMilli(2000), reply)
	if err != nil {
		t.Fatal(err)
	}
	want := &rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: 1000, DeadlineMs: 2000, EffectiveTimeMs: 1000, ReplyTo: reply,
		Steps: []*rkcyv1.Step{
			{Concern: "thing", Key: "a", Command: "Do"},
			{
				Concern: "other", Key: "b", Command: "Look", Payload: []byte{0x10, 5}, Access: rkcyv1.Access_ACCESS_READ,
				Inputs: []*rkcyv1.Input{{FromStep: 0, FromType: "rkcy.v1.Visit", FromPath: "txn.id", ToPath: "txn.id"}},
			},
		},
		Visits: []*rkcyv1.VisitPlan{{Steps: []uint32{0}}, {Steps: []uint32{1}}},
	}
	if !proto.Equal(got, want) {
		t.Errorf("built %v, want %v", got, want)
	}
	if err := protocol.CheckVisit(&rkcyv1.Visit{Txn: got, Attempt: 1}); err != nil {
		t.Error(err)
	}
}

// Unknown fields sent by a client are dropped from every payload, since they cannot be stored.
func TestPayloadsDropUnknownFields(t *testing.T) {
	in := &rkcyv1.Participant{Topic: "t"}
	in.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1))
	want, err := proto.Marshal(&rkcyv1.Participant{Topic: "t"})
	if err != nil {
		t.Fatal(err)
	}
	b := txn.New()
	b.AddStep(txn.Step{Concern: "thing", Key: "k", Command: "create", Payload: in})
	if got, err := txntest.Build(b); err != nil || !bytes.Equal(got.GetSteps()[0].GetPayload(), want) {
		t.Errorf("create is %v, %v; want the payload %x", got, err, want)
	}
	if got := txn.UpdatePayload(in, txn.AllFields).(*rkcyv1.UpdatePayload).GetValue(); !bytes.Equal(got, want) { //nolint:forcetypeassert // a panic would fail the test
		t.Errorf("update has %x, want %x", got, want)
	}
}

// Only a create with a key generated by the same builder may skip the database lookup.
func TestNewKeysAreMarked(t *testing.T) {
	b := txn.New()
	key, other := b.NewKey(), txn.NewKey()
	for _, s := range []txn.Step{
		{Concern: "thing", Key: key, Command: txn.CommandCreate}, {Concern: "thing", Key: other, Command: txn.CommandCreate},
		{Concern: "thing", Key: key, Command: "Do"}, {Concern: "thing", Key: txn.New().NewKey(), Command: txn.CommandCreate},
	} {
		b.AddStep(s)
	}
	built, err := txntest.Build(b)
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range built.GetSteps() {
		if s.GetNewKey() != (i == 0) {
			t.Errorf("step %d: %v", i, s.GetNewKey())
		}
	}
}

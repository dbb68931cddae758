package protocol

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// parseSteps parses a compact notation for steps. "a b a<1" means steps on the instances a, b and
// a, where the third uses the result of step 1. "a!" is an external call.
func parseSteps(text string) []*rkcyv1.Step {
	var steps []*rkcyv1.Step
	for f := range strings.FieldsSeq(text) {
		key, inputs, _ := strings.Cut(f, "<")
		key, external := strings.CutSuffix(key, "!")
		s := &rkcyv1.Step{Concern: "c", Key: key, Command: "Do", External: external}
		for from := range strings.SplitSeq(inputs, ",") {
			var n uint32
			if _, err := fmt.Sscan(from, &n); err == nil {
				s.Inputs = append(s.Inputs, &rkcyv1.Input{FromStep: n})
			}
		}
		steps = append(steps, s)
	}
	return steps
}

func describePlan(steps []*rkcyv1.Step, plan []*rkcyv1.VisitPlan) string {
	var out []string
	for _, v := range plan {
		out = append(out, fmt.Sprint(steps[v.GetSteps()[0]].GetKey(), v.GetSteps()))
	}
	return strings.Join(out, " ")
}

func TestPlan(t *testing.T) {
	for _, c := range []struct{ steps, want string }{
		{"a", "a[0]"},
		{"b a", "a[1] b[0]"},
		{"a b a b", "a[0 2] b[1 3]"},             // a trade
		{"a b<0", "a[0] b[1]"},                   // a dependency in key order
		{"b a<0", "b[0] a[1]"},                   // a dependency against key order
		{"a b<0 a<1", "a[0] b[1] a[2]"},          // a round trip needs two visits to a
		{"a b a<1", "b[1] a[0 2]"},               // a one-way dependency needs only one
		{"a b<0 a", "a[0 2] b[1]"},               // a later step need not wait
		{"a a<0 a<1", "a[0 1 2]"},                // dependencies within an instance
		{"a b a<1 b<0", "b[1] a[0 2] b[3]"},      // mutual dependencies: one instance is visited twice
		{"c b a c<2 b<3", "a[2] c[0 3] b[1 4]"},  // a chain
		{"a b<0 c<1 a<2", "a[0] b[1] c[2] a[3]"}, // a longer round trip
		{"a b<0 a<1 a", "a[0] b[1] a[2 3]"},      // order within an instance is kept
		{"b a! b a", "b[0] a[1] a[3] b[2]"},      // reserve, pay, confirm
		{"z a a! a! b", "a[1] z[0] a[2] a[3] b[4]"},
	} {
		steps := parseSteps(c.steps)
		if got := describePlan(steps, txnplan.Visits(steps, nil, nil)); got != c.want {
			t.Errorf("%s: %s, want %s", c.steps, got, c.want)
		}
	}
}

// Build honors After without adding unnecessary visits.
func TestAfter(t *testing.T) {
	for _, c := range []struct {
		keys  string
		after [][2]int // step, earlier step
		want  string
	}{
		{"b a", nil, "a[1] b[0]"},
		{"b a", [][2]int{{1, 0}}, "b[0] a[1]"},
		{"d c b a", [][2]int{{1, 0}, {2, 1}, {3, 2}}, "d[0] c[1] b[2] a[3]"},
		{"d c b a", [][2]int{{2, 0}}, "a[3] c[1] d[0] b[2]"}, // unconstrained steps stay in key order
		{"a b a", [][2]int{{2, 1}}, "b[1] a[0 2]"},
		{"a b a", [][2]int{{1, 0}, {2, 1}}, "a[0] b[1] a[2]"},
		{"a a", [][2]int{{1, 0}}, "a[0 1]"},
		{"a b a b", [][2]int{{2, 1}, {3, 0}}, "b[1] a[0 2] b[3]"}, // a trade as a saga
	} {
		b := txn.New()
		var handles []*txn.Handle[*rkcyv1.Visit]
		for key := range strings.FieldsSeq(c.keys) {
			handles = append(handles, txn.Add(b, txntest.VisitStep(key)))
		}
		for _, pair := range c.after {
			txn.After(b, handles[pair[0]], handles[pair[1]])
		}
		built, err := txntest.Build(b)
		if err != nil {
			t.Fatal(err)
		}
		if got := describePlan(built.GetSteps(), built.GetVisits()); got != c.want {
			t.Errorf("%s, %v: %s, want %s", c.keys, c.after, got, c.want)
		}
	}
}

func TestPlanSortsByConcern(t *testing.T) {
	steps := []*rkcyv1.Step{{Concern: "b", Key: "a"}, {Concern: "a", Key: "b"}, {Concern: "a", Key: "a"}, {Concern: "b", Key: "a"}}
	if got := fmt.Sprint(txnplan.Visits(steps, nil, nil)); got != fmt.Sprint([]*rkcyv1.VisitPlan{{Steps: []uint32{2}}, {Steps: []uint32{1}}, {Steps: []uint32{0, 3}}}) {
		t.Error(got)
	}
}

func randomSteps(rng *rand.Rand) []*rkcyv1.Step {
	n := 1 + rng.IntN(12)
	steps := make([]*rkcyv1.Step, n)
	for i := range steps {
		steps[i] = &rkcyv1.Step{Concern: string(rune('a' + rng.IntN(2))), Key: string(rune('a' + rng.IntN(3))), Command: "Do"}
		for i > 0 && rng.IntN(3) == 0 {
			steps[i].Inputs = append(steps[i].Inputs, &rkcyv1.Input{FromStep: uint32(rng.IntN(i))})
		}
	}
	return steps
}

// In every plan, each step runs once, each visit covers one instance, results precede their uses,
// steps on an instance keep their order, and no two visits to an instance could be merged.
func TestPlanProperties(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		steps := randomSteps(rng)
		plan := txnplan.Visits(steps, nil, nil)
		text := describePlan(steps, plan)
		txn := &rkcyv1.Transaction{Id: make([]byte, 16), Steps: steps, Visits: plan}
		if err := CheckVisit(&rkcyv1.Visit{Txn: txn, Attempt: 1}); err != nil {
			t.Fatalf("%v: %s: %v", steps, text, err)
		}
		last := map[string]uint32{}
		visitsTo := map[string][]int{}
		for i, v := range plan {
			at := steps[v.GetSteps()[0]].GetConcern() + "/" + steps[v.GetSteps()[0]].GetKey()
			visitsTo[at] = append(visitsTo[at], i)
			for _, s := range v.GetSteps() {
				if n, ok := last[at]; ok && s < n {
					t.Fatalf("%v: %s: steps of %s change their order", steps, text, at)
				}
				last[at] = s
			}
		}
		for at, visits := range visitsTo {
			for i := 1; i < len(visits); i++ {
				if !tied(steps, plan, visits[i-1], visits[i]) {
					t.Fatalf("%v: %s: two visits to %s, but they could be merged", steps, text, at)
				}
			}
		}
		for range 3 { // the plan must not depend on map iteration order
			if again := txnplan.Visits(steps, nil, nil); describePlan(steps, again) != text {
				t.Fatalf("%v: planned as %s and as %s", steps, text, describePlan(steps, again))
			}
		}
	}
}

// tied reports whether the first step of the visit with index b depends, through other visits, on
// the visit with index a. Such a dependency prevents merging the two visits.
func tied(steps []*rkcyv1.Step, plan []*rkcyv1.VisitPlan, a, b int) bool {
	at := make([]int, len(steps))
	for i, v := range plan {
		for _, s := range v.GetSteps() {
			at[s] = i
		}
	}
	tainted := map[int]bool{}
	for v := a + 1; v < b; v++ {
		for _, s := range plan[v].GetSteps() {
			for _, in := range steps[s].GetInputs() {
				from := at[in.GetFromStep()]
				tainted[v] = tainted[v] || from == a || tainted[from]
			}
		}
		for w := a + 1; w < v; w++ { // visits to the same instance are ordered
			i, j := steps[plan[v].GetSteps()[0]], steps[plan[w].GetSteps()[0]]
			if i.GetConcern() == j.GetConcern() && i.GetKey() == j.GetKey() {
				tainted[v] = tainted[v] || tainted[w]
			}
		}
	}
	return slices.ContainsFunc(steps[plan[b].GetSteps()[0]].GetInputs(), func(in *rkcyv1.Input) bool { return tainted[at[in.GetFromStep()]] })
}

// goodVisit returns the second visit of a valid transaction with three steps.
func goodVisit() *rkcyv1.Visit {
	return &rkcyv1.Visit{
		Attempt: 1, Visit: 1,
		Results:      []*rkcyv1.StepResult{{}, {}, {}},
		Participants: []*rkcyv1.Participant{{Topic: "a"}},
		Txn: &rkcyv1.Transaction{
			Id: make([]byte, 16), ReplyTo: &rkcyv1.ReplyTo{},
			Steps: []*rkcyv1.Step{
				{Concern: "a", Key: "1"}, {Concern: "b", Key: "1"},
				{Concern: "a", Key: "1", Inputs: []*rkcyv1.Input{{FromStep: 0}}},
			},
			Visits: []*rkcyv1.VisitPlan{{Steps: []uint32{0, 2}}, {Steps: []uint32{1}}},
		},
	}
}

func TestCheckVisit(t *testing.T) {
	if err := CheckVisit(goodVisit()); err != nil {
		t.Fatal(err)
	}
	for name, spoil := range map[string]func(*rkcyv1.Visit){
		"no transaction":       func(v *rkcyv1.Visit) { v.Txn = nil },
		"no id":                func(v *rkcyv1.Visit) { v.Txn.Id = nil },
		"short id":             func(v *rkcyv1.Visit) { v.Txn.Id = make([]byte, 15) },
		"no step":              func(v *rkcyv1.Visit) { v.Txn.Steps = nil },
		"too many steps":       func(v *rkcyv1.Visit) { v.Txn.Steps = make([]*rkcyv1.Step, txnplan.MaxSteps+1) },
		"no visits":            func(v *rkcyv1.Visit) { v.Txn.Visits = nil },
		"visit out of range":   func(v *rkcyv1.Visit) { v.Visit = 2 },
		"attempt 0":            func(v *rkcyv1.Visit) { v.Attempt = 0 },
		"too few results":      func(v *rkcyv1.Visit) { v.Results = v.Results[:2] },
		"no results":           func(v *rkcyv1.Visit) { v.Results = nil },
		"unknown mode":         func(v *rkcyv1.Visit) { v.Txn.Mode = 99 },
		"visit without step":   func(v *rkcyv1.Visit) { v.Txn.Visits[0].Steps = nil },
		"step out of range":    func(v *rkcyv1.Visit) { v.Txn.Visits[1].Steps[0] = 3 },
		"step twice":           func(v *rkcyv1.Visit) { v.Txn.Visits[1].Steps[0] = 0 },
		"step in no visit":     func(v *rkcyv1.Visit) { v.Txn.Visits[0].Steps = []uint32{0} },
		"two instances":        func(v *rkcyv1.Visit) { v.Txn.Steps[2].Key = "2" },
		"two Concerns":         func(v *rkcyv1.Visit) { v.Txn.Steps[2].Concern = "b" },
		"bad key":              func(v *rkcyv1.Visit) { v.Txn.Steps[1].Key = "" },
		"input of later step":  func(v *rkcyv1.Visit) { v.Txn.Steps[2].Inputs[0].FromStep = 1 },
		"input of itself":      func(v *rkcyv1.Visit) { v.Txn.Steps[2].Inputs[0].FromStep = 2 },
		"input out of range":   func(v *rkcyv1.Visit) { v.Txn.Steps[2].Inputs[0].FromStep = 1 << 31 },
		"bad reply partition":  func(v *rkcyv1.Visit) { v.Txn.ReplyTo.Partition = -1 },
		"participant no topic": func(v *rkcyv1.Visit) { v.Participants[0].Topic = "" },
		"bad participant":      func(v *rkcyv1.Visit) { v.Participants[0].Partition = -1 },
	} {
		v := goodVisit()
		spoil(v)
		if CheckVisit(v) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func FuzzCheckVisit(f *testing.F) {
	for _, v := range []*rkcyv1.Visit{goodVisit(), {}, {Txn: &rkcyv1.Transaction{}}} {
		raw, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		r := &rkcyv1.ProcessRecord{}
		if proto.Unmarshal(raw, r) != nil || r.GetVisit() == nil || CheckVisit(r.GetVisit()) != nil {
			return
		}
		// A visit that passes the check can be advanced to the end without a panic.
		v := r.GetVisit()
		for v != nil {
			Instance(v)
			AgeOf(v.GetTxn())
			for _, i := range StepsOf(v) {
				StepAt(v, i)
			}
			if Undoing(v) {
				v = AdvanceUndo(v).Next
				continue
			}
			next := Advance(v, make([]*rkcyv1.StepResult, len(v.GetTxn().GetSteps())), &rkcyv1.Participant{Topic: "t"}, true)
			if next.Next == nil && !next.Commit {
				t.Fatal("a visit with neither successor nor end")
			}
			v = next.Next
		}
	})
}

func BenchmarkPlanTrade(b *testing.B) {
	steps := parseSteps("a b a b")
	for b.Loop() {
		txnplan.Visits(steps, nil, nil)
	}
}

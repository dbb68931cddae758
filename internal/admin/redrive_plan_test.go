package admin

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func testConfig() *rkcyv1.PlatformConfig {
	return &rkcyv1.PlatformConfig{Name: "game", Environment: "test", IdempotencyCoordinator: "beta", Concerns: []*rkcyv1.ConcernConfig{
		{Name: "alpha", Partitions: 4, Generation: 2}, {Name: "beta", Partitions: 3, Generation: 1},
	}}
}

var quarantineTime = time.UnixMilli(1_800_000_000_000)

func testPlan() plan {
	return plan{router: topology.NewRouter(testConfig()), now: quarantineTime.Add(time.Hour), timeout: time.Minute}
}

// transaction makes one with a visit to each instance, submitted so many ms after
// the others.
func transaction(after int64, on ...string) *rkcyv1.Transaction {
	id := txn.NewID()
	t := &rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: 1000 + after, DeadlineMs: 2000, EffectiveTimeMs: 1000, NotBeforeMs: 1500,
		ReplyTo: &rkcyv1.ReplyTo{Partition: 2, Edge: 7}, Headers: map[string]string{"traceparent": "x"},
		Idempotency: &rkcyv1.Idempotency{Key: "k", Fingerprint: []byte("f")},
	}
	for i, at := range on {
		concern, key, _ := strings.Cut(at, "/")
		t.Steps = append(t.Steps, &rkcyv1.Step{Concern: concern, Key: key, Command: "Append", Payload: []byte(at)})
		t.Visits = append(t.Visits, &rkcyv1.VisitPlan{Steps: []uint32{uint32(i)}}) //nolint:gosec // few
	}
	return t
}

func marshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func visitRecord(t *testing.T, v *rkcyv1.Visit) []byte {
	return marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
}

func refused(t *rkcyv1.Transaction) *rkcyv1.DeadLetter {
	return &rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, Txn: t, TxnId: t.GetId(), TimeMs: quarantineTime.UnixMilli(), Reason: "handler panicked"}
}

func unread(key string, value []byte) *rkcyv1.DeadLetter {
	return &rkcyv1.DeadLetter{
		Disposition: rkcyv1.Disposition_DISPOSITION_UNREADABLE, Key: []byte(key), Value: value, TimeMs: quarantineTime.UnixMilli(), Reason: "not a process record",
		Topic: "rkcy.game.test.alpha.process.0002", Partition: 3,
	}
}

func TestRedrivenIDIsOfThePlace(t *testing.T) {
	id := RedrivenID("errors", 7, quarantineTime.UnixMilli())
	if again := RedrivenID("errors", 7, quarantineTime.UnixMilli()); again != id {
		t.Errorf("%v, then %v", id, again)
	}
	if !id.Time().Equal(quarantineTime) || id.String()[14] != '7' || !strings.ContainsAny(id.String()[19:20], "89ab") {
		t.Errorf("%v of %v is no UUIDv7", id, id.Time())
	}
	for _, other := range []txn.ID{RedrivenID("errors", 8, quarantineTime.UnixMilli()), RedrivenID("error", 7, quarantineTime.UnixMilli())} {
		if other == id {
			t.Error("two places have one id")
		}
	}
}

func TestRefusedStartsAgainAsNew(t *testing.T) {
	p := testPlan()
	was := transaction(5, "alpha/a", "beta/b", "alpha/added")
	was.SubmittedSteps = 2
	for name, q := range map[string]*rkcyv1.DeadLetter{
		"a step that panicked":          refused(was),
		"a visit that could not be run": {Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, TimeMs: quarantineTime.UnixMilli(), Value: visitRecord(t, &rkcyv1.Visit{Txn: was, Attempt: 3, Visit: 1, Participants: []*rkcyv1.Participant{{Topic: "x"}}})},
	} {
		r := newQuarantined("beta", 9, q)
		s, err := p.prepare(r)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		want := RedrivenID("rkcy.game.test.beta.dead-letter.0001", 9, quarantineTime.UnixMilli())
		if !s.fresh || s.id != want || len(s.records) != 1 {
			t.Fatalf("%s: %+v", name, s)
		}
		topic, partition, _ := p.router.Route("alpha", "a")
		if at := s.records[0]; at.Topic != topic || at.Partition != partition || string(at.Key) != "a" {
			t.Errorf("%s: goes to %+v", name, at)
		}
		pr := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(s.records[0].Value, pr); err != nil {
			t.Fatal(err)
		}
		v := pr.GetVisit()
		if err := protocol.CheckVisit(v); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		got := v.GetTxn()
		if v.GetAttempt() != 1 || v.GetVisit() != 0 || len(v.GetParticipants()) > 0 || txn.ID(got.GetId()) != want || got.GetSubmitTimeMs() != was.GetSubmitTimeMs() ||
			got.GetDeadlineMs() != p.now.Add(time.Minute).UnixMilli() || got.GetEffectiveTimeMs() != p.now.UnixMilli() || got.GetNotBeforeMs() != 0 || !got.GetAccepted() ||
			got.GetIdempotency() != nil || len(got.GetSteps()) != 2 || len(got.GetVisits()) != 2 || got.GetSubmittedSteps() != 0 || got.GetReplyTo().GetEdge() != 0 {
			t.Errorf("%s: %v", name, v)
		}
	}
	if len(was.GetSteps()) != 3 || was.GetIdempotency() == nil {
		t.Error("the record itself was changed")
	}
}

func TestWhatIsNotRedriven(t *testing.T) {
	p := testPlan()
	gone := refused(transaction(0, "alpha/a", "gamma/g"))
	broken := refused(transaction(0, "alpha/a"))
	broken.Txn.Visits = nil
	next := transaction(0, "alpha/a")
	next.Wire = protocol.WireVersion + 1
	for name, c := range map[string]struct {
		q    *rkcyv1.DeadLetter
		want string
	}{
		"of the next version": {refused(next), fmt.Sprintf("needs version %d of the protocol", protocol.WireVersion+1)},
		"undone":              {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_UNDOING}, "undone"},
		"compensating":        {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_COMPENSATING}, "txn retry"},
		"cut off":             {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE}, "twice"},
		"untold":              {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_PARENT_NOT_UPDATED}, "parent"},
		"of a newer program":  {&rkcyv1.DeadLetter{Disposition: 100}, "unknown disposition"},
		"without a kind":      {unread("a", marshal(t, &rkcyv1.ProcessRecord{})), "unknown kind of record"},
		"garbage":             {unread("a", []byte("\xff")), "still cannot be read"},
		"a short marker":      {unread("a", marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: []byte("x")}}})), "cannot be read"},
		"no transaction":      {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, Value: marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Related{Related: &rkcyv1.Related{}}})}, "no transaction"},
		"a Concern gone":      {gone, "gamma"},
		"a broken plan":       {broken, "cannot be read"},
		"a visit unready":     {unread("a", visitRecord(t, &rkcyv1.Visit{Txn: transaction(0, "alpha/a")})), "attempt is 0"},
	} {
		if s, err := p.prepare(newQuarantined("alpha", 0, c.q)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, %v; want %q", name, s, err, c.want)
		}
	}
	r := newQuarantined("alpha", 0, refused(transaction(0, "alpha/a")))
	r.done = &rkcyv1.Redrive{Author: "ann", Reason: "mended", Sent: true}
	if _, err := p.prepare(r); err == nil || err.Code != errcode.FailedPrecondition || !strings.Contains(err.Error(), "redriven by ann: mended") {
		t.Error(err)
	}
	r.done.Discarded = true
	if _, err := p.prepare(r); err == nil || !strings.Contains(err.Error(), "discarded by ann") {
		t.Error(err)
	}
}

func TestUnreadGoesBackAsItIs(t *testing.T) {
	p := testPlan()
	own := transaction(0, "alpha/a", "beta/b")
	id := txn.NewID()
	one := func(concern, key string) []record.TopicPartition {
		topic, partition, err := p.router.Route(concern, key)
		if err != nil {
			t.Fatal(err)
		}
		return []record.TopicPartition{{Topic: topic, Partition: partition}}
	}
	marker := marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: id[:], Attempt: 1, Commit: true}}})
	moved := unread("m", marker)
	moved.Topic = "rkcy.game.test.alpha.process.0001"
	var all []record.TopicPartition
	for n := range int32(4) {
		all = append(all, record.TopicPartition{Topic: "rkcy.game.test.alpha.process.0002", Partition: n})
	}
	for name, c := range map[string]struct {
		q    *rkcyv1.DeadLetter
		want []record.TopicPartition
		id   txn.ID
	}{
		"a visit":                         {unread("x", visitRecord(t, &rkcyv1.Visit{Txn: own, Attempt: 2, Visit: 1, Results: []*rkcyv1.StepResult{{}, {}}})), one("beta", "b"), txn.ID(own.GetId())},
		"a claim":                         {unread("x", visitRecord(t, &rkcyv1.Visit{Txn: own, Attempt: 1, CheckIdempotency: true})), one("beta", protocol.CoordinatorKey("k")), txn.ID(own.GetId())},
		"a marker":                        {unread("m", marker), []record.TopicPartition{{Topic: "rkcy.game.test.alpha.process.0002", Partition: 3}}, txn.ID{}},
		"a marker to a former generation": {moved, all, txn.ID{}},
		"an outcome": {unread("o", marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{Key: "k"}}})),
			one("alpha", protocol.CoordinatorKey("k")), txn.ID{}},
		"what a parent is told": {unread("p", marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Related{Related: &rkcyv1.Related{Parent: "p"}}})),
			one("alpha", "p"), txn.ID{}},
	} {
		s, err := p.prepare(newQuarantined("alpha", 0, c.q))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		var at []record.TopicPartition
		for _, r := range s.records {
			at = append(at, record.TopicPartition{Topic: r.Topic, Partition: r.Partition})
			if !bytes.Equal(r.Value, c.q.GetValue()) || !bytes.Equal(r.Key, c.q.GetKey()) {
				t.Errorf("%s: not as it was", name)
			}
		}
		if !slices.Equal(at, c.want) || s.id != c.id || s.fresh {
			t.Errorf("%s: %+v, want %v of %v", name, s, c.want, c.id)
		}
	}
}

func TestOrderOfRedrivenRecords(t *testing.T) {
	p := testPlan()
	young := newQuarantined("alpha", 0, refused(transaction(9, "alpha/a", "beta/b")))
	old := newQuarantined("beta", 5, refused(transaction(1, "beta/b")))
	other := newQuarantined("beta", 1, refused(transaction(0, "alpha/z")))
	cut := newQuarantined("alpha", 2, &rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE, Value: visitRecord(t, &rkcyv1.Visit{Txn: transaction(0, "alpha/a"), Attempt: 1})})
	all := []*quarantined{young, old, other, cut}
	if _, held := p.turn(all, young); held == nil || !strings.Contains(held.Error(), `record beta 5 is older and is on beta "b"`) {
		t.Error(held)
	}
	if after, held := p.turn(all, old); held != nil || len(after) > 0 {
		t.Error("the oldest waits", after, held)
	}
	old.done = &rkcyv1.Redrive{TxnId: bytes.Repeat([]byte{1}, 16), Sent: true}
	if after, held := p.turn(all, young); held != nil || !slices.Equal(after, []*quarantined{old}) {
		t.Errorf("after %v, held %v", after, held)
	}
	if id, ok := old.became(); !ok || id != txn.ID(old.done.GetTxnId()) {
		t.Errorf("it became %v, %v", id, ok)
	}
	old.done.Discarded = true
	if after, held := p.turn(all, young); held != nil || len(after) > 0 {
		t.Error("waits for what was discarded", after, held)
	}
	// A record that nobody can read stands for the instance that its key names, by the
	// time at which it came.
	garbage := newQuarantined("alpha", 7, unread("a", []byte("\xff")))
	later := refused(transaction(0, "alpha/a"))
	later.Txn.SubmitTimeMs = quarantineTime.UnixMilli() + 1
	if _, held := p.turn([]*quarantined{garbage}, newQuarantined("alpha", 8, later)); held == nil || !strings.Contains(held.Error(), "alpha 7") {
		t.Error("overtakes what cannot be read", held)
	}
	came := unread("a", []byte("\xff"))
	came.RecordTimeMs = later.Txn.SubmitTimeMs + 1 // quarantined late, it came later still
	if _, held := p.turn([]*quarantined{newQuarantined("alpha", 7, came)}, newQuarantined("alpha", 8, later)); held != nil {
		t.Error("waits for what came after it", held)
	}
	if _, held := p.turn([]*quarantined{garbage}, young); held != nil {
		t.Error("an older one waits", held)
	}
	// Quarantined again, it is as old as before.
	again := newQuarantined("beta", 11, refused(old.q.GetTxn()))
	if _, held := p.turn(append(all, again), young); held == nil || !strings.Contains(held.Error(), "beta 11") {
		t.Error(held)
	}
}

// A record that is in the topic twice is redriven once, whichever of the two is named.
func TestErrorLogAgain(t *testing.T) {
	l := newErrorLog(testConfig())
	topic := "rkcy.game.test.alpha.dead-letter.0001"
	put := func(offset int64, writer, number uint64, value []byte) {
		l.add(record.Record{Topic: topic, Offset: offset, Value: value, Writer: writer, Sequence: number})
	}
	one, two := marshal(t, refused(transaction(0, "alpha/a"))), marshal(t, refused(transaction(1, "alpha/a")))
	put(0, 7, 1, one)
	put(1, 7, 2, two)
	put(2, 7, 1, one)
	put(3, 8, 1, two)
	note, err := testPlan().note(l.at["alpha"][2], &rkcyv1.Redrive{Author: "ann"})
	if err != nil {
		t.Fatal(err)
	}
	put(4, 0, 0, note.Value)
	if len(l.all) != 3 || l.all[0].done == nil || l.all[1].done != nil || l.all[2].done != nil || l.at["alpha"][2] != l.all[0] ||
		!slices.Equal(l.firsts("alpha", []int64{2, 3, 9}), []int64{0, 3, 9}) {
		t.Errorf("%+v", l)
	}
}

func TestErrorLogTakesNotes(t *testing.T) {
	l := newErrorLog(testConfig())
	topic := "rkcy.game.test.alpha.dead-letter.0001"
	put := func(offset int64, value []byte) { l.add(record.Record{Topic: topic, Offset: offset, Value: value}) }
	put(0, marshal(t, refused(transaction(0, "alpha/a"))))
	put(1, []byte("\xff\xff"))
	put(2, marshal(t, refused(transaction(1, "alpha/a"))))
	p := testPlan()
	note := func(offset int64, n *rkcyv1.Redrive) {
		t.Helper()
		r, err := p.note(l.all[0], n)
		if err != nil || r.Topic != topic {
			t.Fatal(r, err)
		}
		put(offset, r.Value)
	}
	want := func(author string, begun bool) {
		t.Helper()
		if r := l.all[0]; r.done.GetAuthor() != author || r.done.GetDiscarded() || r.begun() != begun || r.decidedAt != 3 {
			t.Errorf("%+v", r)
		}
	}
	note(3, &rkcyv1.Redrive{Author: "ann"})
	note(4, &rkcyv1.Redrive{Author: "bob", Discarded: true})
	note(5, &rkcyv1.Redrive{Author: "bob"})
	want("ann", true)
	note(6, &rkcyv1.Redrive{Author: "bob", Sent: true}) // who has sent it does not matter
	note(7, &rkcyv1.Redrive{Author: "bob", Discarded: true})
	want("ann", false)
	note(8, &rkcyv1.Redrive{Offset: 77, Author: "bob", Discarded: true})
	if len(l.all) != 2 || l.all[1].done != nil || l.next[topic] != 9 {
		t.Errorf("%+v", l)
	}
	picked := func(r *adminv1.RedriveRequest) (out []int64) {
		t.Helper()
		qs, err := pick(r, l.all)
		if err != nil {
			t.Fatal(err)
		}
		for _, q := range qs {
			out = append(out, q.offset)
		}
		return out
	}
	for _, c := range []struct {
		r    *adminv1.RedriveRequest
		want []int64
	}{
		{&adminv1.RedriveRequest{}, []int64{2}},
		{&adminv1.RedriveRequest{Concern: "alpha", Offsets: []int64{2, 0}}, []int64{0, 2}},
		{&adminv1.RedriveRequest{Concern: "beta"}, nil},
		{&adminv1.RedriveRequest{Error: "HANDLER"}, []int64{2}},
		{&adminv1.RedriveRequest{Error: "other"}, nil},
		{&adminv1.RedriveRequest{SinceMs: quarantineTime.UnixMilli() + 1}, nil},
		{&adminv1.RedriveRequest{UntilMs: quarantineTime.UnixMilli() - 1}, nil},
		{&adminv1.RedriveRequest{SinceMs: quarantineTime.UnixMilli(), UntilMs: quarantineTime.UnixMilli()}, []int64{2}},
		{&adminv1.RedriveRequest{Key: "b"}, nil},
	} {
		if got := picked(c.r); !slices.Equal(got, c.want) {
			t.Errorf("%+v names %v, want %v", c.r, got, c.want)
		}
	}
	if _, err := pick(&adminv1.RedriveRequest{Concern: "alpha", Offsets: []int64{0, 1}}, l.all); err == nil || !strings.Contains(err.Error(), "at offset 1") {
		t.Error(err)
	}
}

// A redrive that was begun is repeated with the same ids, as long as processors remember them.
func TestBegunIsRepeated(t *testing.T) {
	p := testPlan()
	id := txn.NewID()
	marker := marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: id[:], Attempt: 1, Commit: true}}})
	for name, c := range map[string]struct {
		q          *rkcyv1.DeadLetter
		idempotent bool
	}{
		"a transaction": {refused(transaction(0, "alpha/a")), false},
		"a visit":       {unread("a", visitRecord(t, &rkcyv1.Visit{Txn: transaction(0, "alpha/a"), Attempt: 1})), false},
		"a marker":      {unread("m", marker), true},
	} {
		r := newQuarantined("alpha", 4, c.q)
		r.note(&rkcyv1.Redrive{Author: "ann"}, 5, p.now.UnixMilli())
		at := func(after time.Duration) (*sending, *txn.Error) {
			later := p
			later.now = p.now.Add(after)
			return later.prepare(r)
		}
		first, err := at(0)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		again, err := at(365 * 24 * time.Hour)
		if err != nil {
			t.Fatalf("%s, a year later: %v", name, err)
		}
		if a, b := first.records[0], again.records[0]; again.id != first.id || a.Writer != b.Writer || a.Sequence != b.Sequence || (a.Sequence == 0) != c.idempotent {
			t.Errorf("%s: %+v, then %+v", name, first, again)
		}
		young := newQuarantined("alpha", 6, refused(transaction(quarantineTime.UnixMilli(), "alpha/a")))
		young.on = r.on
		if _, held := p.turn([]*quarantined{r, young}, young); held == nil || !strings.Contains(held.Error(), "begun and not confirmed") {
			t.Errorf("%s is overtaken: %v", name, held)
		}
	}
}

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
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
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

var deadLetterTime = time.UnixMilli(1_800_000_000_000)

func testPlan() redrivePlanner {
	return redrivePlanner{router: topology.NewRouter(testConfig()), now: deadLetterTime.Add(time.Hour)}
}

// transaction returns a transaction whose function calls the given instances, each written as "concern/key".
// The first argument delays its submit time by that many milliseconds.
func transaction(after int64, on ...string) *rkcyv1.Transaction {
	id := txn.NewID()
	t := &rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: 1000 + after, DeadlineMs: 2000, EffectiveTimeMs: 1000, NotBeforeMs: 1500,
		ReplyTo: &rkcyv1.ReplyTo{Edge: 7}, Headers: map[string]string{"traceparent": "x"},
		Call: &rkcyv1.Step{Function: "Append", Payload: []byte(strings.Join(on, ","))},
	}
	return t
}

// callsOf returns the calls that the function of a result of transaction makes.
func callsOf(t *rkcyv1.Transaction) (calls []*rkcyv1.Step) {
	if t.GetCall().GetFunction() == "" {
		return nil
	}
	for at := range strings.SplitSeq(string(t.GetCall().GetPayload()), ",") {
		concern, key, _ := strings.Cut(at, "/")
		calls = append(calls, &rkcyv1.Step{Concern: concern, Key: key, Command: "Append"})
	}
	return calls
}

func marshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// visitRecord gives v the hints of its function, and returns its record.
func visitRecord(t *testing.T, v *rkcyv1.Visit) []byte {
	v.Hints = callsOf(v.GetTxn())
	return marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
}

func abortedLetter(t *rkcyv1.Transaction) *rkcyv1.DeadLetter {
	return &rkcyv1.DeadLetter{
		Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, Txn: t, TxnId: t.GetId(),
		TimeMs: deadLetterTime.UnixMilli(), Reason: "handler panicked",
	}
}

func unreadableLetter(key string, value []byte) *rkcyv1.DeadLetter {
	return &rkcyv1.DeadLetter{
		Disposition: rkcyv1.Disposition_DISPOSITION_UNREADABLE, Key: []byte(key), Value: value,
		TimeMs: deadLetterTime.UnixMilli(), Reason: "not a process record",
		Topic: "rkcy.game.test.alpha.process.0002", Partition: 3,
	}
}

// newDeadLetter returns q as if it had been read from a Concern's topic.
func newDeadLetter(concern string, offset int64, q *rkcyv1.DeadLetter) *deadLetter {
	at := logrecord.Record{Topic: topology.NewNames(testConfig()).DeadLetterTopic(concern), Offset: offset}
	return &deadLetter{concern: concern, record: at, message: q}
}

func emptyLog() *deadLetterLog {
	return (&Config{Router: topology.NewRouter(testConfig())}).logOf("alpha", 0)
}

func TestRedrivenIDDependsOnLocation(t *testing.T) {
	id := RedrivenID("errors", 7, deadLetterTime.UnixMilli())
	if again := RedrivenID("errors", 7, deadLetterTime.UnixMilli()); again != id {
		t.Errorf("%v, then %v", id, again)
	}
	if !id.Time().Equal(deadLetterTime) || id.String()[14] != '7' || !strings.ContainsAny(id.String()[19:20], "89ab") {
		t.Errorf("%v of %v is not a UUIDv7", id, id.Time())
	}
	for _, other := range []txn.ID{
		RedrivenID("errors", 8, deadLetterTime.UnixMilli()), RedrivenID("error", 7, deadLetterTime.UnixMilli()),
	} {
		if other == id {
			t.Error("two locations have the same ID")
		}
	}
}

func TestRedrivenScheduledCallKeepsItsDueTime(t *testing.T) {
	p, call := testPlan(), transaction(0, "alpha/a")
	id, _ := txnstate.Derive(&rkcyv1.Visit{Txn: call}, "call")
	call.Id = id[:]
	for offset := range int64(2) { // it fails again
		s, err := p.prepare(newDeadLetter("beta", offset, abortedLetter(call)))
		if err != nil {
			t.Fatal(err)
		}
		record := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(s.records[0].Value, record); err != nil {
			t.Fatal(err)
		}
		call = record.GetVisit().GetTxn()
		if got := txnstate.ScheduledForMs(call); got != 1000 {
			t.Errorf("after redrive %d, it was scheduled for %d, want 1000", offset+1, got)
		}
	}
}

func TestAbortedTransactionRestartsWithNewID(t *testing.T) {
	p := testPlan()
	was := transaction(5, "alpha/a", "beta/b")
	caller := txn.Caller{ID: "jwt:alice", Name: "alice", Tenant: "north", EndUser: true}
	txnstate.SetCaller(was, caller)
	before := proto.Clone(was)
	for name, q := range map[string]*rkcyv1.DeadLetter{
		"a step that panicked": abortedLetter(was),
		"a visit that could not be run": {
			Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, TimeMs: deadLetterTime.UnixMilli(),
			Value: visitRecord(t, &rkcyv1.Visit{
				Txn: was, Attempt: 3, Visit: 1, Participants: []*rkcyv1.Participant{{Topic: "x"}},
			}),
		},
	} {
		r := newDeadLetter("beta", 9, q)
		s, err := p.prepare(r)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		want := RedrivenID("rkcy.game.test.beta.dead-letter.0001", 9, deadLetterTime.UnixMilli())
		if s.id != want || len(s.records) != 1 {
			t.Fatalf("%s: %+v", name, s)
		}
		topic, partition, _ := p.router.Route(p.router.IdempotencyCoordinator(), want.String())
		if at := s.records[0]; at.Topic != topic || at.Partition != partition || string(at.Key) != want.String() {
			t.Errorf("%s: goes to %+v", name, at)
		}
		pr := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(s.records[0].Value, pr); err != nil {
			t.Fatal(err)
		}
		v := pr.GetVisit()
		if err := txnstate.CheckVisit(v); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		got := v.GetTxn()
		if txnstate.CallerOf(got) != caller || got.GetWire() != was.GetWire() {
			t.Errorf("%s: the transaction has lost its end user: %v", name, got)
		}
		if v.GetAttempt() != 1 || v.GetVisit() != 0 || len(v.GetParticipants()) > 0 || txn.ID(got.GetId()) != want ||
			got.GetSubmitTimeMs() != was.GetSubmitTimeMs() ||
			got.GetDeadlineMs() != p.now.Add(txnstate.DefaultTimeout).UnixMilli() || got.GetEffectiveTimeMs() != p.now.UnixMilli() ||
			got.GetNotBeforeMs() != 0 || !got.GetAccepted() ||
			got.GetIdempotency() != nil || !proto.Equal(got.GetCall(), was.GetCall()) || got.GetReplyTo().GetEdge() != 0 {
			t.Errorf("%s: %v", name, v)
		}
	}
	if !proto.Equal(was, before) {
		t.Error("the record itself was changed")
	}
}

// A redrive keeps its key, and is refused if the record of a successful retry may have expired.
func TestKeyedTransactionRestartsAtCoordinator(t *testing.T) {
	p := testPlan()
	restart := func(q *rkcyv1.DeadLetter) *rkcyv1.Transaction {
		t.Helper()
		s, why := p.prepare(newDeadLetter("alpha", 9, q))
		if why != nil {
			t.Fatal(why)
		}
		pr := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(s.records[0].Value, pr); err != nil {
			t.Fatal(err)
		}
		topic, partition, _ := p.router.Route("beta", txnstate.CoordinatorKey("k"))
		key := pr.GetVisit().GetTxn().GetIdempotency()
		if at := s.records[0]; at.Topic != topic || at.Partition != partition || !pr.GetVisit().GetCheckIdempotency() ||
			key.GetKey() != "k" || key.GetCoordinator().GetTopic() != topic {
			t.Fatalf("%v goes to %s[%d]", pr, at.Topic, at.Partition)
		}
		return pr.GetVisit().GetTxn()
	}
	original := transaction(0, "alpha/a")
	original.Idempotency = &rkcyv1.Idempotency{Key: "k", Fingerprint: []byte("f")}
	first := restart(abortedLetter(original))
	second := restart(abortedLetter(first))
	if got := second.GetIdempotency().GetRedrive(); got.GetNumber() != 2 || got.GetSinceMs() != deadLetterTime.UnixMilli() {
		t.Errorf("the second redrive is %v", got)
	}
	if a, b, c := txnstate.RequestKey(original), txnstate.RequestKey(first), txnstate.RequestKey(second); a != b || b != c {
		t.Errorf("the runs have different keys for their external calls: %s, %s, %s", a, b, c)
	}

	p.now = deadLetterTime.Add(23 * time.Hour)
	neverRan := &rkcyv1.DeadLetter{
		Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, TimeMs: p.now.UnixMilli(),
		Value: visitRecord(t, &rkcyv1.Visit{Txn: original, Attempt: 1, CheckIdempotency: true}),
	}
	for _, q := range []*rkcyv1.DeadLetter{abortedLetter(original), neverRan} {
		p.checked = false
		if _, why := p.prepare(newDeadLetter("alpha", 9, q)); why == nil || !strings.Contains(why.Message, "--checked") {
			t.Errorf("got %v, want a refusal that names --checked", why)
		}
		p.checked = true
		if got := restart(q).GetIdempotency().GetRedrive(); got.GetSinceMs() != p.now.UnixMilli() {
			t.Errorf("the checked redrive is %v", got)
		}
	}
}

// A request whose key was never checked may itself be a retry, of a request whose record has expired since.
func TestRedriveOfLateRetryRequiresCheck(t *testing.T) {
	p := testPlan()
	dated := func(age time.Duration) string { return RedrivenID("key", 0, p.now.Add(-age).UnixMilli()).String() }
	for name, c := range map[string]struct {
		key     string
		age     time.Duration
		refused bool
	}{
		"an expired UUIDv7":    {dated(25 * time.Hour), time.Minute, true},
		"a recent UUIDv7":      {dated(13 * time.Hour), 13 * time.Hour, false},
		"a late undated key":   {"k", 13 * time.Hour, true},
		"a recent undated key": {"k", time.Minute, false},
	} {
		retry := transaction(0, "alpha/a")
		retry.SubmitTimeMs, retry.Idempotency = p.now.Add(-c.age).UnixMilli(), &rkcyv1.Idempotency{Key: c.key}
		_, why := p.prepare(newDeadLetter("beta", 9, &rkcyv1.DeadLetter{
			Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED, TimeMs: p.now.UnixMilli(),
			Value: visitRecord(t, &rkcyv1.Visit{Txn: retry, Attempt: 1, CheckIdempotency: true}),
		}))
		if (why != nil) != c.refused || why != nil && !strings.Contains(why.Message, "--checked") {
			t.Errorf("%s: got %v, want a refusal: %v", name, why, c.refused)
		}
	}
}

func TestPrepareRejectsUnsafeDeadLetters(t *testing.T) {
	p := testPlan()
	broken := abortedLetter(transaction(0, "alpha/a"))
	broken.Txn.Call = nil
	next := transaction(0, "alpha/a")
	next.Wire = txnstate.WireVersion + 1
	for name, c := range map[string]struct {
		q    *rkcyv1.DeadLetter
		want string
	}{
		"of the next version": {abortedLetter(next), fmt.Sprintf("needs version %d of the protocol", txnstate.WireVersion+1)},
		"of a client":         {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_RETURNED}, "only work that has no client"},
		"undone":              {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_UNDOING}, "undone"},
		"compensating":        {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_UNFINISHED}, "txn retry"},
		"partially undone":    {&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE}, "would repeat them"},
		"of a newer program":  {&rkcyv1.DeadLetter{Disposition: 100}, "unknown disposition"},
		"without a kind":      {unreadableLetter("a", marshal(t, &rkcyv1.ProcessRecord{})), "unknown kind of record"},
		"garbage":             {unreadableLetter("a", []byte("\xff")), "still cannot be read"},
		"a short marker": {unreadableLetter("a", marshal(t, &rkcyv1.ProcessRecord{
			Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: []byte("x")}},
		})), "cannot be read"},
		"no transaction": {&rkcyv1.DeadLetter{
			Disposition: rkcyv1.Disposition_DISPOSITION_ABORTED,
			Value:       marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{}}}),
		}, "no transaction"},
		"a broken plan":    {broken, "cannot be read"},
		"an invalid visit": {unreadableLetter("a", visitRecord(t, &rkcyv1.Visit{Txn: transaction(0, "alpha/a")})), "attempt is 0"},
	} {
		if s, err := p.prepare(newDeadLetter("alpha", 0, c.q)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, %v; want %q", name, s, err, c.want)
		}
	}
}

func TestUnreadableRecordIsResentUnchanged(t *testing.T) {
	p := testPlan()
	own := transaction(0, "alpha/a", "beta/b")
	own.Idempotency = &rkcyv1.Idempotency{Key: "k"}
	id := txn.NewID()
	one := func(concern, key string) []logrecord.TopicPartition {
		topic, partition, err := p.router.Route(concern, key)
		if err != nil {
			t.Fatal(err)
		}
		return []logrecord.TopicPartition{{Topic: topic, Partition: partition}}
	}
	marker := marshal(t, &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: id[:], Attempt: 1, Commit: true}},
	})
	moved := unreadableLetter("m", marker)
	moved.Topic = "rkcy.game.test.alpha.process.0001"
	var all []logrecord.TopicPartition
	for n := range int32(4) {
		all = append(all, logrecord.TopicPartition{Topic: "rkcy.game.test.alpha.process.0002", Partition: n})
	}
	for name, c := range map[string]struct {
		q    *rkcyv1.DeadLetter
		want []logrecord.TopicPartition
		id   txn.ID
	}{
		"a visit": {unreadableLetter("x", visitRecord(t, &rkcyv1.Visit{
			Txn: own, Attempt: 2, Visit: 1, Steps: callsOf(own), Target: callsOf(own)[1],
		})), one("beta", "b"), txn.ID(own.GetId())},
		"an idempotency check": {unreadableLetter("x", visitRecord(t, &rkcyv1.Visit{Txn: own, Attempt: 1, CheckIdempotency: true})),
			one("beta", txnstate.CoordinatorKey("k")), txn.ID(own.GetId())},
		"a marker": {unreadableLetter("m", marker),
			[]logrecord.TopicPartition{{Topic: "rkcy.game.test.alpha.process.0002", Partition: 3}}, txn.ID{}},
		"a marker to a former generation": {moved, all, txn.ID{}},
		"an outcome": {unreadableLetter("o", marshal(t,
			&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{Key: "k"}}})),
			one("alpha", txnstate.CoordinatorKey("k")), txn.ID{}},
	} {
		s, err := p.prepare(newDeadLetter("alpha", 0, c.q))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		var at []logrecord.TopicPartition
		for _, r := range s.records {
			at = append(at, logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition})
			if !bytes.Equal(r.Value, c.q.GetValue()) || !bytes.Equal(r.Key, c.q.GetKey()) {
				t.Errorf("%s: the record was modified", name)
			}
		}
		if !slices.Equal(at, c.want) || s.id != c.id {
			t.Errorf("%s: %+v, want %v of %v", name, s, c.want, c.id)
		}
	}
}

// The copies of a dead letter share one decision and one redrive, even after the first copy has expired.
func TestDuplicateDeadLetterIsRedrivenOnce(t *testing.T) {
	letter := marshal(t, abortedLetter(transaction(0, "alpha/a")))
	records := []logrecord.Record{
		{Offset: 0, Writer: 7, Sequence: 1, Value: letter},
		{Offset: 1, Writer: 7, Sequence: 2, Value: letter},
		{Offset: 2, Writer: 7, Sequence: 1, Value: letter},
		{Offset: 3, Value: marshal(t, &rkcyv1.DeadLetter{Redrive: &rkcyv1.Redrive{Offset: 0, Writer: 7, Sequence: 1}})},
	}
	var ids []txn.ID
	for expired := range 2 {
		l := emptyLog()
		for _, r := range records[expired:] {
			l.add(r)
		}
		if len(l.letters) != 2 || l.at(2).decision == nil || l.at(1).decision != nil {
			t.Fatalf("with %d expired records: %+v", expired, l)
		}
		d, err := testPlan().prepare(l.at(2))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, d.id)
	}
	if ids[0] != ids[1] {
		t.Errorf("the copies are redriven as %v", ids)
	}
}

// A writer that has crashed can append a dead letter again after an operator has decided about it.
func TestDecisionCoversLaterDuplicateOfExpiredDeadLetter(t *testing.T) {
	for _, note := range []*rkcyv1.Redrive{{Discarded: true}, {Sent: true}} {
		note.Offset, note.Writer, note.Sequence = 4, 7, 1
		l := emptyLog()
		l.add(logrecord.Record{Offset: 5, Value: marshal(t, &rkcyv1.DeadLetter{Redrive: note})})
		l.add(logrecord.Record{Offset: 6, Writer: 7, Sequence: 1, Value: marshal(t, abortedLetter(transaction(0, "alpha/a")))})
		if got, want := redriveState(l.at(6).decision), redriveState(note); got != want {
			t.Errorf("the duplicate has the state %q, want %q", got, want)
		}
	}
}

func TestFirstRedriveNoteDecides(t *testing.T) {
	l := emptyLog()
	put := func(q *rkcyv1.DeadLetter) { l.add(logrecord.Record{Offset: l.next, Value: marshal(t, q)}) }
	put(abortedLetter(transaction(0, "alpha/a")))
	put(&rkcyv1.DeadLetter{Disposition: rkcyv1.Disposition_DISPOSITION_RETURNED})
	put(abortedLetter(transaction(1, "alpha/a")))
	put(abortedLetter(transaction(2, "alpha/a")))
	for _, c := range []struct {
		note *rkcyv1.Redrive
		want string
	}{
		{&rkcyv1.Redrive{Author: "ann"}, stateRedriving},
		{&rkcyv1.Redrive{Author: "bob", Discarded: true}, stateRedriving},
		{&rkcyv1.Redrive{Author: "bob", Sent: true}, stateRedriven}, // any author can confirm the send
		{&rkcyv1.Redrive{Author: "bob", Discarded: true}, stateRedriven},
		{&rkcyv1.Redrive{Offset: 3, Author: "ann", Discarded: true}, stateDiscarded},
		{&rkcyv1.Redrive{Offset: 3, Author: "bob", Sent: true}, stateDiscarded},
	} {
		put(&rkcyv1.DeadLetter{Redrive: c.note})
		if got := l.at(c.note.GetOffset()).decision; got.GetAuthor() != "ann" || redriveState(got) != c.want {
			t.Errorf("after %v, the decision is %v, want %s", c.note, got, c.want)
		}
	}
	for _, c := range []struct {
		r    *adminv1.RedriveRequest
		want []int64
	}{
		{&adminv1.RedriveRequest{}, []int64{2}},
		{&adminv1.RedriveRequest{Offsets: []int64{2, 0, 1}}, []int64{0, 1, 2}},
		{&adminv1.RedriveRequest{Error: "HANDLER"}, []int64{2}},
		{&adminv1.RedriveRequest{Error: "other"}, nil},
		{&adminv1.RedriveRequest{SinceMs: deadLetterTime.UnixMilli() + 1}, nil},
		{&adminv1.RedriveRequest{UntilMs: deadLetterTime.UnixMilli() - 1}, nil},
		{&adminv1.RedriveRequest{SinceMs: deadLetterTime.UnixMilli(), UntilMs: deadLetterTime.UnixMilli()}, []int64{2}},
		{&adminv1.RedriveRequest{Key: "b"}, nil},
	} {
		selected, err := selectDeadLetters(c.r, l)
		var got []int64
		for _, r := range selected {
			got = append(got, r.record.Offset)
		}
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%+v selects %v (error: %v), want %v", c.r, got, err, c.want)
		}
	}
	if _, err := selectDeadLetters(&adminv1.RedriveRequest{Offsets: []int64{0, 4}}, l); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("the offset of a note gives %v", err)
	}
}

// Repeating an unconfirmed redrive uses the same transaction ID and sequence number.
func TestUnconfirmedRedriveIsRepeatedIdentically(t *testing.T) {
	p := testPlan()
	id := txn.NewID()
	marker := marshal(t, &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: id[:], Attempt: 1, Commit: true}},
	})
	for name, c := range map[string]struct {
		q          *rkcyv1.DeadLetter
		idempotent bool
	}{
		"a transaction": {abortedLetter(transaction(0, "alpha/a")), false},
		"a visit":       {unreadableLetter("a", visitRecord(t, &rkcyv1.Visit{Txn: transaction(0, "alpha/a"), Attempt: 1})), false},
		"a marker":      {unreadableLetter("m", marker), true},
	} {
		r := newDeadLetter("alpha", 4, c.q)
		r.applyNote(&rkcyv1.Redrive{Offset: 4, Author: "ann"}, 5)
		at := func(after time.Duration) (delivery, *txn.Error) {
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
		if a, b := first.records[0], again.records[0]; again.id != first.id || a.Writer != b.Writer ||
			a.Sequence != b.Sequence || (a.Sequence == 0) != c.idempotent {
			t.Errorf("%s: %+v, then %+v", name, first, again)
		}
	}
}

func TestRedriveRejectsRecordAboveMessageLimit(t *testing.T) {
	large := transaction(0, "alpha/a")
	r := newDeadLetter("alpha", 0, abortedLetter(large))
	large.Call.Payload = make([]byte, 1<<20)
	plan, config := testPlan(), testConfig()
	if _, err := plan.prepare(r); err != nil {
		t.Fatal(err)
	}
	config.MaxMessageBytes = 1 << 20
	plan.router.Update(config)
	if _, err := plan.prepare(r); err == nil || !strings.Contains(err.Message, "kafka.max_message_bytes") {
		t.Errorf("got %v, want an error that names the setting", err)
	}
}

func visitIn(t *testing.T, r logrecord.Record) *rkcyv1.Visit {
	t.Helper()
	m := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(r.Value, m); err != nil {
		t.Fatal(err)
	}
	return m.GetVisit()
}

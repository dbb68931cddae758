package engine

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submit makes up a transaction, or repeats one, and appends its first record.
func (s *sim) submit() {
	x := &simTxn{submitted: s.clock, inputs: map[int]int{}, skips: map[int]simSkip{}}
	for i := range x.id {
		x.id[i] = byte(s.rng.Uint32())
	}
	if len(s.keyed) > 0 && s.rng.IntN(6) == 0 {
		first := s.keyed[max(0, len(s.keyed)-1-s.rng.IntN(6))]
		if s.rng.IntN(2) == 0 { // its record may have left memory
			first = s.keyed[s.rng.IntN(len(s.keyed))]
		}
		x.steps, x.inputs, x.skips, x.saga, x.reversed = first.steps, first.inputs, first.skips, first.saga, first.reversed
		x.key, x.print = first.key, first.print
		if s.rng.IntN(6) == 0 {
			x.print += "'"
		}
	} else if !s.inventBulk(x) {
		s.invent(x)
	}
	s.send(x)
}

// invent makes up what a transaction does.
func (s *sim) invent(x *simTxn) {
	x.saga = s.sagas && !s.plain && s.rng.IntN(3) == 0
	if s.readers && s.rng.IntN(2) == 0 {
		x.saga = s.rng.IntN(2) == 0
		x.steps = []txn.Step{{Concern: simConcerns[s.rng.IntN(2)], Key: simKey(s.rng.IntN(s.keys)), Command: "Look", Access: rkcyv1.Access_ACCESS_READ}}
		return
	}
	for i := range 1 + s.rng.IntN(4) {
		step := txn.Step{Concern: simConcerns[s.rng.IntN(2)], Key: simKey(s.rng.IntN(s.keys)), Command: "Append"}
		n := s.rng.IntN(100)
		if x.saga && n >= 3 && n < 10 {
			n = 0
		}
		switch {
		case x.saga && s.rng.IntN(5) == 0:
			step.Command = "Pay"
		case n < 2:
			step.Command = "Refuse"
		case n < 3:
			step.Command = "Panic"
		case n < 30:
			step.Command, step.Access = "Look", rkcyv1.Access_ACCESS_READ
		case n < 35:
			step.Command, step.Access = txn.CommandRead, rkcyv1.Access_ACCESS_READ
		case n < 37 && !s.sagas:
			step.Command = txn.CommandDelete
		case n < 40 && !s.sagas:
			step.Command = txn.CommandCreate
		}
		x.steps = append(x.steps, step)
		if i == 0 {
			continue
		}
		if step.Command == "Append" && s.rng.IntN(3) == 0 {
			x.inputs[i] = s.rng.IntN(i)
		}
		if s.rng.IntN(8) == 0 {
			x.skips[i] = simSkip{s.rng.IntN(i), s.rng.IntN(2) == 0}
		}
	}
	// Any order of visits must do: undo the planner's sorting now and then.
	x.reversed = len(x.inputs)+len(x.skips) == 0 && s.rng.IntN(2) == 0
	if s.rng.IntN(5) == 0 && !s.plain {
		x.key, x.print = s.newKey(), "a"
	}
	if x.saga && s.rng.IntN(6) == 0 {
		s.reluctant[x.id] = errcode.FailedPrecondition
		if s.rng.IntN(3) == 0 {
			s.reluctant[x.id] = errcode.Unavailable
		}
	}
}

// send builds a transaction and appends its first record.
func (s *sim) send(x *simTxn) {
	b := txn.New()
	if x.saga {
		b = txn.Saga()
	}
	var handles []*txn.Handle[*list]
	for i, step := range x.steps {
		payload := &list{}
		if step.Command == txn.CommandCreate {
			payload = &list{Value: []byte(step.Key), Paths: []string{x.id.String()}}
		}
		typed := txn.NewStep(step.Concern, step.Key, step.Command, step.Access, payload, func() *list { return &list{} })
		if x.saga && step.Access == rkcyv1.Access_ACCESS_WRITE {
			typed = typed.CompensatedBy("Unappend")
		}
		if step.Command == "Pay" {
			typed = typed.CompensatedBy("Refund").External(2 * time.Second)
		}
		handles = append(handles, txn.Add(b, typed))
		if from, ok := x.inputs[i]; ok {
			txn.Bind(b, handles[from], "", handles[i], "")
		}
		if skip, ok := x.skips[i]; ok {
			op := "not set"
			if skip.set {
				op = "set"
			}
			txn.SkipWhen(b, handles[i], handles[skip.from], "paths", op, nil)
		}
	}
	timeout := time.Duration(1+s.rng.IntN(3000)) * time.Millisecond
	if s.rng.IntN(12) == 0 && !s.plain {
		x.notBefore = s.edgeNow().Add(time.Duration(s.rng.Int64N(int64(timeout/time.Millisecond))) * time.Millisecond)
		b.NotBefore(x.notBefore)
	}
	t, err := b.Build(x.id, s.edgeNow(), s.edgeNow().Add(timeout), &rkcyv1.ReplyTo{Partition: 0})
	if err != nil {
		s.fail("%v", err)
	}
	if x.reversed {
		slices.Reverse(t.Visits)
	}
	x.accepted = x.id[1]%8 == 0 && !s.plain
	t.Accepted = x.accepted && !s.acceptedOff
	x.plan = t.GetVisits()
	s.txns[x.id] = x
	s.order = append(s.order, x)
	first := &rkcyv1.Visit{Txn: t, Attempt: 1, ReadEpoch: s.knownReadEpoch}
	concern, key := protocol.Instance(first)
	if x.key != "" {
		s.keyed = append(s.keyed, x)
		first.CheckIdempotency, concern, key = true, s.IdempotencyCoordinator(), protocol.CoordinatorKey(x.key)
	}
	topic, partition, _ := s.Route(concern, key)
	if x.key != "" {
		t.Idempotency = &rkcyv1.Idempotency{
			Key: x.key, Fingerprint: []byte(x.print), Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition},
		}
	}
	s.say("submit %v saga %v key %q %v", x.id, x.saga, x.key, t.Visits)
	record := record.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: s.marshal(
		&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: first}})}
	if len(s.order)%4 == 0 {
		record.Writer, record.Sequence = writerid.Redrive("error", int64(len(s.redriven)), 0)
		s.redriven = append(s.redriven, simRedriven{record, concern, key})
	}
	s.give(record)
}

// simLane is what the edge sends to one partition directly, one record at a time.
type simLane struct {
	writer, number uint64
	waiting        *record.Record
}

// give sends a first record to the owner of its partition, or to who takes himself for it, or appends it
// to the log.
func (s *sim) give(rec record.Record) {
	tp := record.TopicPartition{Topic: rec.Topic, Partition: rec.Partition}
	l := s.lanes[tp]
	if l == nil {
		l = &simLane{}
		s.lanes[tp] = l
	}
	if l.writer == 0 {
		s.writers++
		l.writer, l.number = writerid.Edge(s.edgeNow())>>32<<32|s.writers<<2|1, 0
	}
	redriven := rec.Writer != 0
	if !redriven && !s.table {
		l.number++
		rec.Writer, rec.Sequence = l.writer, l.number
	}
	owners := slices.DeleteFunc(slices.Clone(s.workers), func(w *simWorker) bool { return w.engine == nil || w.engine.env.partitions[tp] == nil })
	if s.indirect || l.waiting != nil || redriven || len(owners) == 0 || s.rng.IntN(3) == 0 {
		s.append([]record.Record{rec})
		return
	}
	if rec.Sequence == 0 {
		l.number++
		rec.Writer, rec.Sequence = l.writer, l.number
	}
	w := owners[s.rng.IntN(len(owners))]
	direct := rec
	direct.Offset = directOffset
	l.waiting, w.direct = &rec, append(w.direct, direct)
	s.say("directly, as %x %d", l.writer, l.number)
}

// giveUp appends what an edge has no word of to the log, all of it or some.
func (s *sim) giveUp(all bool) {
	for _, tp := range slices.SortedFunc(maps.Keys(s.lanes), func(a, b record.TopicPartition) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}) {
		l := s.lanes[tp]
		if l.waiting != nil && (all || s.rng.IntN(10) == 0) {
			s.append([]record.Record{*l.waiting})
			l.waiting = nil
		}
	}
}

// acknowledge tells the edge that what came directly with a batch is committed. It may not hear of it.
func (s *sim) acknowledge(b *Batch) {
	for _, x := range b.Submissions {
		l := s.lanes[record.TopicPartition{Topic: x.Record.Topic, Partition: x.Record.Partition}]
		if l.waiting != nil && l.waiting.Writer == x.Record.Writer && l.waiting.Sequence == x.Record.Sequence && s.rng.IntN(5) > 0 {
			l.waiting = nil
		}
	}
}

// simRedriven is a record that may be sent several times.
type simRedriven struct {
	record.Record
	concern, key string
}

// redriveAgain sends such a record once more, to where it went or where it belongs now.
func (s *sim) redriveAgain() {
	if len(s.redriven) == 0 {
		return
	}
	r := s.redriven[max(0, len(s.redriven)-1-s.clock%4)]
	if s.clock%3 == 0 {
		r.Topic, r.Partition, _ = s.Route(r.concern, r.key)
	}
	s.say("redriven again")
	s.append([]record.Record{r.Record})
}

// interfere cancels one of the latest transactions, or asks for one to be
// tried again.
func (s *sim) interfere() {
	if s.rng.IntN(3) == 0 {
		s.requestPosition()
		return
	}
	if len(s.order) == 0 || s.plain {
		return
	}
	if s.sagas && s.rng.IntN(20) == 0 {
		s.now = s.now.Add(15 * time.Second) // pauses of compensations pass
	}
	x := s.order[max(0, len(s.order)-1-s.rng.IntN(8))]
	if s.rng.IntN(4) == 0 {
		s.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: x.id[:]}}})
		return
	}
	s.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: x.id[:], ExpiresMs: s.now.Add(4 * time.Second).UnixMilli()},
	}})
}

// broadcast appends a record to every process partition.
func (s *sim) broadcast(r *rkcyv1.ProcessRecord) {
	for _, c := range simConcerns {
		for p := range s.count(c) {
			s.append([]record.Record{{Topic: s.topic(c), Partition: p, Value: s.marshal(r)}})
		}
	}
}

// simPositionRequest is a question for the position of a partition.
type simPositionRequest struct {
	tp       record.TopicPartition
	clock    int
	response *rkcyv1.Response
}

// requestPosition tells one partition of a new cut. The others hear of it by what follows.
func (s *sim) requestPosition() {
	c := simConcerns[s.rng.IntN(len(simConcerns))]
	tp := record.TopicPartition{Topic: s.topic(c), Partition: s.rng.Int32N(s.count(c))}
	s.positionRequests = append(s.positionRequests, simPositionRequest{tp: tp, clock: s.clock})
	readEpoch := uint64(len(s.positionRequests))
	request := &rkcyv1.PositionRequest{Id: binary.BigEndian.AppendUint64(make([]byte, 8), readEpoch), ReplyTo: &rkcyv1.ReplyTo{}, ReadEpoch: readEpoch}
	s.give(record.Record{Topic: tp.Topic, Partition: tp.Partition, Value: s.marshal(&rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_PositionRequest{PositionRequest: request},
	})})
}

// checkPosition fails if an earlier position should have counted a change that is committed only now.
func (s *sim) checkPosition(r record.Record, c *rkcyv1.Change) {
	for i, request := range s.positionRequests {
		if request.response == nil || tpOf(request.response.GetPartition()) != request.tp || r.Sequence <= request.response.GetChanges() ||
			request.tp != (record.TopicPartition{Topic: strings.Replace(r.Topic, "storage", "process", 1), Partition: r.Partition}) {
			continue
		}
		id := txn.ID(c.GetTxnId())
		if x := s.txns[id]; x.responses > 0 && x.responseClock < request.clock {
			s.fail("position %d lacks a change of %v, which was answered before", i+1, id)
		}
		if c.GetReadEpoch() <= uint64(i) && (request.response.GetLocksResolved() || s.positionsIgnoreLocks) {
			s.fail("position %d lacks a change of %v, which lies before its cut", i+1, id)
		}
	}
}

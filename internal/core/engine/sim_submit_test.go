package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submit generates a transaction, or retries an earlier one, and sends its first record.
func (ed *simEdge) submit() {
	x := &simTxn{submitted: ed.sim.clock, inputs: map[int]int{}, skips: map[int]simSkip{}}
	for i := range x.id {
		x.id[i] = byte(ed.sim.rng.Uint32())
	}
	if l := ed.sim.ledger; l != nil {
		ed.send(x, l.invent(x))
		return
	}
	if w := ed.sim.scheduled; w != nil {
		ed.send(x, w.invent(x))
		return
	}
	if w := ed.sim.roles; w != nil {
		ed.send(x, w.invent(x))
		return
	}
	if p := ed.sim.programs; p != nil {
		ed.send(x, p.invent(x))
		return
	}
	if ed.retries {
		ed.requestPosition()
	}
	if len(ed.keyed) > 0 && (ed.sim.rng.IntN(6) == 0 || ed.retries && ed.sim.rng.IntN(2) == 0) {
		first := ed.keyed[max(0, len(ed.keyed)-1-ed.sim.rng.IntN(6))]
		if ed.sim.rng.IntN(2) == 0 { // the original's idempotency record may have been evicted
			first = ed.keyed[ed.sim.rng.IntN(len(ed.keyed))]
		}
		x.steps, x.inputs, x.skips, x.saga, x.reversed = first.steps, first.inputs, first.skips, first.saga, first.reversed
		x.key, x.print = first.key, first.print
		x.repeatOnly = ed.retries && x.id[5]%4 == 0
		if ed.sim.rng.IntN(6) == 0 {
			x.print += "'"
		}
	} else if !ed.inventBulk(x) {
		ed.invent(x)
	}
	// If the key is new, its retries stand for the attempts that were in transit when it was closed.
	if ed.retries && x.key != "" && x.id[6]%8 == 0 {
		x.repeatOnly, x.closes = true, true
		ed.send(x, lookupStep())
		return
	}
	ed.send(x, script(x.id, x.saga, x.lines()...))
}

// invent generates the steps and options of a transaction.
func (ed *simEdge) invent(x *simTxn) {
	x.saga = ed.sagas && !ed.plain && ed.sim.rng.IntN(3) == 0
	if ed.readers && ed.sim.rng.IntN(2) == 0 {
		x.saga = ed.sim.rng.IntN(2) == 0
		x.steps = []txn.Step{
			{
				Concern: simConcerns[ed.sim.rng.IntN(2)], Key: ed.sim.key(ed.sim.rng.IntN(ed.keys)), Command: "Look",
				Access: rkcyv1.Access_ACCESS_READ,
			},
		}
		return
	}
	for i := range 1 + ed.sim.rng.IntN(4) {
		step := txn.Step{Concern: simConcerns[ed.sim.rng.IntN(2)], Key: ed.sim.key(ed.sim.rng.IntN(ed.keys)), Command: "Append"}
		n := ed.sim.rng.IntN(100)
		if x.saga && n >= 3 && n < 10 {
			n = 0
		}
		switch {
		case x.saga && ed.sim.rng.IntN(5) == 0:
			step.Command = "Pay"
		case n < 2:
			step.Command = "Refuse"
		case n < 3:
			step.Command = "Panic"
		case n < 30:
			step.Command, step.Access = "Look", rkcyv1.Access_ACCESS_READ
		case n < 35:
			step.Command, step.Access = txn.CommandRead, rkcyv1.Access_ACCESS_READ
		case n < 37 && !ed.sagas:
			step.Command = txn.CommandDelete
		case n < 40 && !ed.sagas:
			step.Command = txn.CommandCreate
		}
		x.steps = append(x.steps, step)
		if i == 0 {
			continue
		}
		if step.Command == "Append" && ed.sim.rng.IntN(3) == 0 {
			x.inputs[i] = ed.sim.rng.IntN(i)
		}
		if ed.sim.rng.IntN(8) == 0 {
			x.skips[i] = simSkip{ed.sim.rng.IntN(i), ed.sim.rng.IntN(2) == 0}
		}
	}
	// Any order of visits must work, so sometimes start with hints in reverse order.
	x.reversed = len(x.inputs)+len(x.skips) == 0 && ed.sim.rng.IntN(2) == 0
	if ed.sim.rng.IntN(5) == 0 && !ed.plain || ed.retries {
		x.key, x.print = ed.newKey(), "a"
	}
	if x.saga && ed.sim.rng.IntN(6) == 0 {
		ed.reluctant[x.id] = errcode.FailedPrecondition
		x.steps = append(x.steps, txn.Step{Concern: x.steps[0].Concern, Key: x.steps[0].Key, Command: "Refuse"})
		if ed.sim.rng.IntN(3) == 0 {
			ed.reluctant[x.id] = errcode.Unavailable
		}
	}
}

// lines returns the script of a transaction.
func (x *simTxn) lines() (lines []string) {
	for i, step := range x.steps {
		line := step.Concern + "/" + step.Key + " " + step.Command
		if from, ok := x.inputs[i]; ok {
			line += fmt.Sprint(" <", from)
		}
		if skip, ok := x.skips[i]; ok && skip.set {
			line += fmt.Sprint(" !", skip.from)
		} else if ok {
			line += fmt.Sprint(" ~", skip.from)
		}
		lines = append(lines, line)
	}
	return lines
}

// send builds a transaction and appends its first record.
func (ed *simEdge) send(x *simTxn, call txn.Step) {
	timeout := time.Duration(1+ed.sim.rng.IntN(3000)) * time.Millisecond
	if ed.sim.rng.IntN(12) == 0 && !ed.plain {
		x.notBefore = ed.now().Add(time.Duration(ed.sim.rng.Int64N(int64(timeout/time.Millisecond))) * time.Millisecond)
		call.NotBefore = x.notBefore
	}
	if ed.sim.programs != nil && ed.sim.rng.IntN(4) > 0 { // programs make many calls on few instances
		timeout = time.Minute
	}
	if ed.sim.ledger != nil && ed.sim.rng.IntN(2) == 0 { // the deadline is to pass between two steps
		timeout /= 10
	}
	t, err := txntest.NewTransaction(x.id, call, ed.now(), ed.now().Add(timeout))
	ed.sim.must(err)
	txnstate.SetCaller(t, x.caller)
	t.ReplyTo, x.payload = &rkcyv1.ReplyTo{}, t.GetCall().GetPayload()
	x.accepted = x.id[1]%8 == 0 && !ed.plain
	t.Accepted = x.accepted && !ed.sim.bugs.acceptedOff
	ed.txns[x.id] = x
	ed.order = append(ed.order, x)
	first := txnstate.FirstVisit(t, []string{"", "", "1", "2"}[x.id[3]%4], ed.sim)
	first.CutNumber, first.CheckIdempotency = ed.knownCutNumber, x.key != ""
	x.asksAgain = ed.allowsLoss(x, first)
	t.ReplyTo.AsksAgain = x.asksAgain
	if x.key != "" && x.id[3]%4 < 2 {
		first.Target = nil
	} else if x.key == "" && x.reversed && !x.saga && len(x.steps) > 1 {
		for _, s := range slices.Backward(x.steps) {
			first.Hints = append(first.Hints, &rkcyv1.Step{Concern: s.Concern, Key: s.Key, Command: s.Command, Access: s.Access})
		}
		first.Target, first.HotHints = nil, uint32(x.id[2]%4) // any number must work, even one that exceeds the number of hints
	}
	concern, key := txnstate.Instance(first)
	if x.key != "" {
		ed.keyed = append(ed.keyed, x)
		concern, key = ed.sim.IdempotencyCoordinator(), txnstate.CoordinatorKey(x.key)
	}
	topic, partition, _ := ed.sim.Route(concern, key)
	if x.key != "" {
		t.Idempotency = &rkcyv1.Idempotency{
			Key: x.key, Fingerprint: []byte(x.print), Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition},
			RepeatOnly: x.repeatOnly, Closes: x.closes,
		}
	}
	ed.sim.say("submit %v saga %v key %q %v", x.id, x.saga, x.key, t.GetCall())
	record := logrecord.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: ed.sim.marshal(
		&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: first}})}
	if len(ed.order)%4 == 0 {
		record.Writer, record.Sequence = writerid.Redrive("error", int64(len(ed.redriven)), 0)
		ed.redriven = append(ed.redriven, simRedriven{record, concern, key})
	}
	ed.give(record)
}

// simLane is the edge's direct connection to one partition. It carries one record at a time.
type simLane struct {
	writer, number uint64
	waiting        *logrecord.Record
}

// give submits a record directly to a worker that believes it owns the partition, or appends it to
// the log.
func (ed *simEdge) give(rec logrecord.Record) {
	tp := logrecord.TopicPartition{Topic: rec.Topic, Partition: rec.Partition}
	l := ed.lanes[tp]
	if l == nil {
		l = &simLane{}
		ed.lanes[tp] = l
	}
	if l.writer == 0 {
		ed.sim.brokers.writers++
		l.writer, l.number = writerid.Edge(ed.now())>>32<<32|ed.sim.brokers.writers<<2|1, 0
	}
	redriven := rec.Writer != 0
	if !redriven && !ed.sim.table {
		l.number++
		rec.Writer, rec.Sequence = l.writer, l.number
	}
	owners := slices.DeleteFunc(slices.Clone(ed.sim.cluster.workers), func(w *simWorker) bool {
		return w.engine == nil || w.engine.env.partitions[tp] == nil
	})
	if ed.sim.bugs.indirect || l.waiting != nil || redriven || len(owners) == 0 || ed.sim.rng.IntN(3) == 0 {
		ed.sim.brokers.append([]logrecord.Record{rec})
		return
	}
	if rec.Sequence == 0 {
		l.number++
		rec.Writer, rec.Sequence = l.writer, l.number
	}
	w := owners[ed.sim.rng.IntN(len(owners))]
	direct := rec
	direct.Offset = directOffset
	l.waiting, w.direct = &rec, append(w.direct, direct)
	ed.sim.say("submitted directly by writer %x, sequence number %d", l.writer, l.number)
}

// giveUp appends unacknowledged submissions to the log: all of them, or a random subset.
func (ed *simEdge) giveUp(all bool) {
	for _, tp := range slices.SortedFunc(maps.Keys(ed.lanes), func(a, b logrecord.TopicPartition) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}) {
		l := ed.lanes[tp]
		if l.waiting != nil && (all || ed.sim.rng.IntN(10) == 0) {
			ed.sim.brokers.append([]logrecord.Record{*l.waiting})
			l.waiting = nil
		}
	}
}

// acknowledge notifies the edge that the submissions of a batch are committed. Some notifications
// are lost.
func (ed *simEdge) acknowledge(b *Batch) {
	ed.sim.relays.confirm(b.TakeRelayed())
	for _, x := range b.Submissions {
		l := ed.lanes[logrecord.TopicPartition{Topic: x.Record.Topic, Partition: x.Record.Partition}]
		if l.waiting != nil && l.waiting.Writer == x.Record.Writer && l.waiting.Sequence == x.Record.Sequence && ed.sim.rng.IntN(5) > 0 {
			l.waiting = nil
		}
	}
}

// simRedriven is a redriven record, which may be sent several times.
type simRedriven struct {
	logrecord.Record
	concern, key string
}

// redriveAgain resends a redriven record, to its original partition or to the current one for its
// key.
func (ed *simEdge) redriveAgain() {
	if len(ed.redriven) == 0 {
		return
	}
	r := ed.redriven[max(0, len(ed.redriven)-1-ed.sim.clock%4)]
	if ed.sim.clock%3 == 0 {
		r.Topic, r.Partition, _ = ed.sim.Route(r.concern, r.key)
	}
	ed.sim.say("redriven again")
	ed.sim.brokers.append([]logrecord.Record{r.Record})
}

// interfere requests a position, or cancels or retries a recent transaction.
func (ed *simEdge) interfere() {
	if ed.sim.rng.IntN(3) == 0 {
		ed.requestPosition()
		return
	}
	if w := ed.sim.scheduled; w != nil && ed.sim.rng.IntN(2) == 0 {
		w.cancelByID()
		return
	}
	if len(ed.order) == 0 || ed.plain {
		return
	}
	if ed.sagas && ed.sim.rng.IntN(20) == 0 {
		ed.sim.now = ed.sim.now.Add(15 * time.Second) // skip the backoff of compensations
	}
	x := ed.order[max(0, len(ed.order)-1-ed.sim.rng.IntN(8))]
	if ed.sim.rng.IntN(4) == 0 {
		ed.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: x.id[:]}}})
		return
	}
	ed.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: x.id[:], ExpiresMs: ed.sim.now.Add(4 * time.Second).UnixMilli()},
	}})
}

// broadcast appends a record to every process partition.
func (ed *simEdge) broadcast(r *rkcyv1.ProcessRecord) {
	for _, c := range ed.sim.concerns {
		for p := range ed.sim.count(c) {
			ed.sim.brokers.append([]logrecord.Record{{Topic: ed.sim.topic(c), Partition: p, Value: ed.sim.marshal(r)}})
		}
	}
}

// simPositionRequest is a request for the position of a partition.
type simPositionRequest struct {
	tp       logrecord.TopicPartition
	clock    int
	response *rkcyv1.Response
}

// requestPosition requests the position of a random partition.
func (ed *simEdge) requestPosition() {
	c := ed.sim.concerns[ed.sim.rng.IntN(len(ed.sim.concerns))]
	tp := logrecord.TopicPartition{Topic: ed.sim.topic(c), Partition: ed.sim.rng.Int32N(ed.sim.count(c))}
	ed.positionRequests = append(ed.positionRequests, simPositionRequest{tp: tp, clock: ed.sim.clock})
	n := uint64(len(ed.positionRequests))
	replyTo := &rkcyv1.ReplyTo{AsksAgain: !ed.sim.table}
	request := &rkcyv1.PositionRequest{Id: binary.BigEndian.AppendUint64(make([]byte, 8), n), ReplyTo: replyTo}
	ed.give(logrecord.Record{Topic: tp.Topic, Partition: tp.Partition, Value: ed.sim.marshal(&rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_PositionRequest{PositionRequest: request},
	})})
}

// checkPosition fails if a change is committed now that the response to an earlier position request
// should already have counted.
func (ch *simChecker) checkPosition(r logrecord.Record, c *rkcyv1.Change) {
	for i, request := range ch.sim.edge.positionRequests {
		if request.response == nil || tpOf(request.response.GetPartition()) != request.tp || r.Sequence <= request.response.GetChanges() ||
			request.tp != (logrecord.TopicPartition{Topic: strings.Replace(r.Topic, "storage", "process", 1), Partition: r.Partition}) {
			continue
		}
		id := txn.ID(c.GetTxnId())
		if loss := ch.sim.brokers.loss; loss != nil && loss.affected[id] { // the change has waited for an operator
			continue
		}
		answered := func(x *simTxn) bool { return x != nil && x.responses > 0 && x.responseClock < request.clock }
		retried := func(x *simTxn) bool { // a retry acknowledges the original too
			return answered(x) && x.response.GetError() == nil && bytes.Equal(x.response.GetOriginalTxnId(), id[:])
		}
		if answered(ch.sim.edge.txns[id]) || slices.ContainsFunc(ch.sim.edge.order, retried) {
			ch.sim.fail("position %d lacks a change of %v, which was acknowledged before the request", i+1, id)
		}
	}
}

package engine

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newSmallTable returns a table with the small size limits of sim.shrink, on which each Append
// publishes an event of the given size. The table fails the test if a commit or a record exceeds
// its limit.
func newSmallTable(t *testing.T, eventBytes int) *table {
	x := newTable(t)
	x.shrink()
	x.sizes.eventBytes = func(txn.ID) int { return eventBytes }
	for _, c := range simConcerns {
		x.takeOver(c)
	}
	return x
}

// fatten replaces an instance in the database with one of about n bytes.
func (x *table) fatten(key string, n int) {
	x.database.rows["alpha/"+key] = &rkcyv1.Instance{
		Value: x.marshal(&list{Value: []byte(key), Paths: []string{strings.Repeat("x", n)}}), Version: 1,
	}
}

func bulkSteps(from, to int) (steps []string) {
	for i := from; i < to; i++ {
		steps = append(steps, "alpha/"+bulkKey(i)+" Append")
	}
	return steps
}

// aggregateUnread aggregates the records that the partition of alpha has not read yet.
func (x *table) aggregateUnread() {
	p := x.part("alpha")
	records := x.brokers.read(p.tp, p.next)
	for i := range records {
		records[i].Aggregatable = true
	}
	x.brokers.log[p.tp] = x.brokers.log[p.tp][:p.next]
	x.brokers.append(logrecord.Aggregate(records))
}

// restWithTakeovers gives the partition of alpha a new owner after each batch.
func (x *table) restWithTakeovers() {
	for range 200 {
		x.work("alpha")
		x.work("alpha")
		x.takeOver("alpha")
		x.work("beta")
	}
	x.rest()
}

func wantTooLarge(t *testing.T, s *simTxn) {
	t.Helper()
	wantCode(t, s, errcode.InvalidArgument)
	if s.response.GetError().GetDetails()[errdetail.LimitBytes] == "" {
		t.Errorf("the error names no limit: %v", s.response.GetError())
	}
}

func TestEventsCountTowardsLockLimit(t *testing.T) {
	for name, rest := range map[string]func(*table){"one owner": (*table).rest, "takeovers": (*table).restWithTakeovers} {
		t.Run(name, func(t *testing.T) {
			x := newSmallTable(t, 8000)
			large := x.send(0, append(bulkSteps(0, 75), "beta/k0 Look")...)
			rest(x)
			wantTooLarge(t, large)
			x.wantPaths(large, 0, "alpha/"+bulkKey(0))
			legal := x.send(0, append(bulkSteps(0, 30), "beta/k0 Look")...)
			rest(x)
			wantCode(t, legal, 0)
			x.wantPaths(legal, 1, "alpha/"+bulkKey(0), "alpha/"+bulkKey(29))
			x.wantFree()
		})
	}
}

func TestEventsOfSeveralVisitsAddUp(t *testing.T) {
	x := newSmallTable(t, 8000)
	steps := []string{"alpha/k0 Append"}
	for i := range 12 {
		steps = append(steps, fmt.Sprintf("beta/k0 Look <%d", 2*i), fmt.Sprintf("alpha/k0 Append !%d", 2*i+1))
	}
	s := x.send(0, steps...)
	x.rest()
	wantTooLarge(t, s)
	x.wantFree()
}

func TestLargeBeforeImageIsRejected(t *testing.T) {
	x := newSmallTable(t, 0)
	x.fatten("k0", 3*x.sizes.limits.record)
	s := x.send(0, "alpha/k0 delete", "beta/k0 Look")
	x.rest()
	wantTooLarge(t, s)
	def := enginetest.ListDefinition("alpha")
	def.Before = true
	remove, _ := mustModel(t, def).Command(txn.CommandDelete)
	limits := x.engines["alpha"].engine.env.cfg.effectLimits()
	stored := &rkcyv1.Instance{Version: 1, Value: marshal(&list{Value: make([]byte, limits.Extras)})}
	var out modelapi.Effect
	if err := remove.Execute(&modelapi.Call{
		Visit:    &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: make([]byte, 16)}},
		Step:     &rkcyv1.Step{},
		Instance: &modelapi.Copy{Committed: stored, Current: stored}, Limits: limits,
	}, &out); err != nil || out.Err == nil || !strings.Contains(out.Err.Message, "previous value") {
		t.Errorf("a large before-image gives %v and %v", err, out.Err)
	}
}

func TestOversizedRowReachesNoRecord(t *testing.T) {
	x := newSmallTable(t, 0)
	x.fatten("k0", 3*x.sizes.limits.record)
	for _, steps := range [][]string{{"alpha/k0 Look"}, {"alpha/k0 Look", "beta/k0 Look"}, {"alpha/k0 Append"}} {
		s := x.send(0, steps...)
		x.rest()
		wantTooLarge(t, s)
	}
	p, out := x.part("alpha"), &output{env: x.engines["alpha"].engine.out.env}
	p.instances.Load("k0", x.database.rows["alpha/k0"])
	out.replyPosition(p, &rkcyv1.PositionRequest{ReplyTo: &rkcyv1.ReplyTo{}, Keys: []string{"k0", "k0"}})
	response := &rkcyv1.Response{}
	if err := proto.Unmarshal(out.effects.Responses[0].Value, response); err != nil {
		t.Fatal(err)
	}
	if results := response.GetCached(); len(results) != 2 || !results[0].GetMissing() || len(results[0].GetValue()) > 0 {
		t.Errorf("the position has %d results in %d bytes, want 2 missing ones", len(results), proto.Size(response))
	}
}

func TestAggregatedMarkersSpanBatches(t *testing.T) {
	x := newSmallTable(t, 8000)
	var all []*simTxn
	for i := range 3 {
		all = append(all, x.send(0, append(bulkSteps(30*i, 30*i+30), "beta/k0 Look")...))
	}
	for range 100 {
		x.work("alpha")
	}
	x.work("beta") // sends the three markers in one record
	reader := x.submitAs(request{saga: true}, "alpha/"+bulkKey(89)+" Look")
	x.restWithTakeovers()
	for i, s := range all {
		wantCode(t, s, 0)
		x.wantPaths(s, 1, "alpha/"+bulkKey(30*i), "alpha/"+bulkKey(30*i+29))
	}
	if got := reader.response.GetVersion(); got != 2 {
		t.Errorf("a read overtook a deferred marker and saw version %d", got)
	}
	x.wantFree()
}

func TestAggregatedVisitsSpanBatches(t *testing.T) {
	x := newSmallTable(t, 8000)
	var all []*simTxn
	for i := range bulkKeys {
		all = append(all, x.send(0, bulkSteps(i, i+1)...))
	}
	x.aggregateUnread()
	x.rest()
	for i, s := range all {
		x.wantPaths(s, 1, "alpha/"+bulkKey(i))
	}
}

func TestWaitersSpanBatches(t *testing.T) {
	// Each case makes 100 waiters end at once, with 7000 bytes each.
	for name, c := range map[string]struct {
		request request
		wait    time.Duration
	}{
		"woken":   {},
		"retries": {request: request{key: "key"}},
		"expired": {request: request{timeout: time.Minute}, wait: 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			x := newSmallTable(t, 0)
			x.fatten("k0", 7000)
			x.send(0, "alpha/k0 Append", "beta/k0 Look")
			steps := []string{"alpha/k0 Look"}
			if c.wait > 0 {
				for i := range 14 {
					steps = append(steps, fmt.Sprintf("beta/%s%d Look", strings.Repeat("k", 500), i))
				}
			}
			var all []*simTxn
			for range 100 {
				all = append(all, x.submitAs(c.request, steps...))
				x.work("alpha")
			}
			x.now = x.now.Add(c.wait)
			x.work("alpha")
			x.rest()
			for _, s := range all {
				if c.wait > 0 {
					wantCode(t, s, errcode.DeadlineExceeded)
				} else {
					wantCode(t, s, 0)
				}
			}
		})
	}
}

func TestDeadLetterOmitsLargeValue(t *testing.T) {
	x := newSmallTable(t, 0)
	x.brokers.append([]logrecord.Record{{Topic: processTopic("alpha"), Value: make([]byte, 3*x.sizes.limits.record)}})
	x.rest()
	letters, q := x.brokers.read(logrecord.TopicPartition{Topic: "error.alpha"}, 0), &rkcyv1.DeadLetter{}
	if len(letters) != 1 || proto.Unmarshal(letters[0].Value, q) != nil || !strings.Contains(q.GetReason(), "omitted") {
		t.Errorf("%d dead letters: %v", len(letters), q)
	}
}

// A full batch sends even its own markers through the log. The lock that the next owner restores
// must have the write intent of the last visit, not only the earlier one.
func TestFullBatchKeepsSecondVisit(t *testing.T) {
	for first, want := range map[string]int{"Append": 2, "Look": 1} {
		x := newTable(t)
		s := x.send(0, "alpha/k0 "+first, "beta/k0 Append <0", "alpha/k0 Append <1")
		x.work("alpha")
		x.work("beta")
		x.engines["alpha"].engine.out.bytes = defaultRecordBytes - 1
		x.work("alpha")
		x.takeOver("alpha")
		x.rest()
		x.wantPaths(s, want, "alpha/k0")
		x.wantFree()
	}
}

// Some limits do not shrink with the message limit. Records that reach them must fit in the smallest message.
func TestFixedLimitsFitSmallestMessage(t *testing.T) {
	const messageBytes, headerBytes = 1_000_000, 17 << 10 // kafka.MinMessageBytes; the longest trace context and the framing
	limits := sizeLimits{txnlimit.RecordBytes(messageBytes)}
	failure := txn.Errorf(errcode.Internal, "%s", strings.Repeat("x", messageBytes))
	for i := range 1000 {
		failure = failure.With(fmt.Sprint(i, strings.Repeat("k", 2000)), strings.Repeat("v", 2000))
	}
	var block idempotency.Builder
	keys := 0
	add := func(outcome int) {
		keys++
		key, value := fmt.Sprint(keys), make([]byte, outcome)
		_, _ = rand.Read(value)
		block.Add(idempotency.DigestOf(key), &rkcyv1.IdempotencyRecord{Key: key}, value)
	}
	for !block.Full() {
		add(0)
	}
	add(maxOutcomeBytes)
	shared := block.Finish(0)
	add(limits.message())
	for name, size := range map[string]int{
		"change":                      limits.instance() + limits.extras() + 4*txnlimit.MaxKeyBytes,
		"dead letter":                 limits.message() + 3*maxReasonBytes,
		"undo of the largest input":   limits.message() + proto.Size(txnstate.ErrorToProto(failure)),
		"block of outcome records":    len(blockRecord(nil, "", 0, 1, 1, shared).Value),
		"block of a large outcome":    len(blockRecord(nil, "", 0, 1, 1, block.Finish(0)).Value),
		"sequence numbers of an edge": 2 * maxRanges * binary.MaxVarintLen64,
		"local visit": proto.Size(&rkcyv1.LocalVisit{
			TxnId: make([]byte, len(txn.ID{})), Attempt: math.MaxUint32, Key: strings.Repeat("k", txnlimit.MaxKeyBytes),
		}),
		"aggregated record": 2 * logrecord.MaxAggregateBytes,
	} {
		if size+headerBytes > messageBytes {
			t.Errorf("%s: %d bytes do not fit in a message of %d", name, size, messageBytes)
		}
	}
	if got := txnlimit.RecordBytes(defaults.MessageBytes); got != defaultRecordBytes ||
		limits.message() != txnlimit.InputBytes(messageBytes) {
		t.Errorf("package txnlimit derives %d and %d, want %d and %d",
			got, txnlimit.InputBytes(messageBytes), defaultRecordBytes, limits.message())
	}
}

package inprocess

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// transfer returns a transaction that moves gold from one character to another.
func transfer(from, to string, gold int64) txn.TypedStep[*rkcyv1.ResultList] {
	funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: gold}}
	return txnfunc.List(rpgv1.CharacterDebitFunds(from, funds).Step, rpgv1.CharacterCreditFunds(to, funds).Step)
}

// redriven formats the offset and outcome of each item.
func redriven(r *adminv1.RedriveResponse) string {
	var out []string
	for _, i := range r.GetItems() {
		text := fmt.Sprintf("%d %s", i.GetOffset(), i.GetOutcome())
		if i.GetState() != adminv1.TransactionStatus_STATE_UNSPECIFIED {
			text += " " + strings.ToLower(strings.TrimPrefix(i.GetState().String(), "STATE_"))
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

// After a handler is fixed, its dead letters are redriven once, in order, as new transactions. If a
// dead letter is skipped, the response gives the reason.
func TestRedrive(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	o, ctx := p.operator(t), t.Context()
	w.broken.Store(true)
	// The second trade spends the gold from the first, so it fails if they are reordered.
	for _, b := range []txn.Step{transfer("c1", "c2", 50).Step, transfer("c2", "c1", 150).Step} {
		if _, err := p.runner.Run(ctx, b); txn.AsError(err).Code != errcode.Internal {
			t.Fatal(err)
		}
	}
	w.wantGold(p, 100, 100)
	list, err := o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{})
	if err != nil || len(list.GetDeadLetters()) != 2 {
		t.Fatal(list, err)
	}
	offsets := []int64{list.GetDeadLetters()[1].GetOffset(), list.GetDeadLetters()[0].GetOffset()}
	slices.Sort(offsets)
	for _, e := range list.GetDeadLetters() {
		if e.GetConcern() != "character" || e.GetDisposition() != "aborted" || e.GetRedriveState() != "" {
			t.Errorf("%v", e)
		}
	}
	do := func(in *adminv1.RedriveRequest) *adminv1.RedriveResponse {
		t.Helper()
		out, err := o.Redrive(ctx, in)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	want := func(out *adminv1.RedriveResponse, format string, args ...any) {
		t.Helper()
		if got := redriven(out); got != fmt.Sprintf(format, args...) {
			t.Fatalf("%s, want %s: %v", got, fmt.Sprintf(format, args...), out)
		}
	}
	want(do(&adminv1.RedriveRequest{DryRun: true}), "%d redriven, %d redriven", offsets[0], offsets[1])
	out := do(&adminv1.RedriveRequest{Concern: "character", Offsets: offsets[1:], Reason: "fixed"})
	want(out, "%d postponed", offsets[1])
	if why := out.GetItems()[0].GetError(); !strings.Contains(why, fmt.Sprintf("older dead letter character %d also", offsets[0])) {
		t.Error(why)
	}
	// The handler is still broken, so the first trade is dead-lettered again, and the second is
	// postponed.
	out = do(&adminv1.RedriveRequest{All: true, Reason: "fixed?", Wait: true, Rate: 1000})
	want(out, "%d redriven aborted, %d postponed", offsets[0], offsets[1])
	again := out.GetItems()[0].GetTxnId()
	w.wantGold(p, 100, 100)
	list, err = o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{})
	if err != nil || len(list.GetDeadLetters()) != 3 {
		t.Fatal(list, err)
	}
	at := slices.IndexFunc(list.GetDeadLetters(), func(e *adminv1.DeadLetter) bool { return e.GetTxnId() == again })
	if at < 0 {
		t.Fatalf("the redriven transaction is missing from the list: %v", list)
	}
	first := list.GetDeadLetters()[at].GetOffset()

	w.broken.Store(false)
	out = do(&adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true, Rate: 1000})
	want(out, "%d redriven committed, %d redriven committed", first, offsets[1])
	w.wantGold(p, 200, 0)
	want(do(&adminv1.RedriveRequest{All: true, Reason: "again"}), "")
	out = do(&adminv1.RedriveRequest{Concern: "character", Offsets: []int64{offsets[1]}, Reason: "again"})
	want(out, "%d rejected", offsets[1])
	if why := out.GetItems()[0].GetError(); !strings.Contains(why, "already redriven by") {
		t.Error(why)
	}
	w.wantGold(p, 200, 0)
	one, err := o.GetDeadLetter(ctx, &adminv1.GetDeadLetterRequest{Concern: "character", Offset: offsets[1]})
	if err != nil || one.GetRedriveState() != "redriven" || one.GetDisposition() != "aborted" {
		t.Errorf("%v %v", one, err)
	}
	audit, err := o.ListAudit(ctx, &adminv1.ListAuditRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var told []string
	for _, e := range audit.GetEntries() {
		if e.GetAction() == "redrive" {
			told = append(told, e.GetReason()+": "+e.GetOutcome())
		}
	}
	slices.Reverse(told)
	if wanted := []string{
		"fixed: 1 postponed", "fixed?: 1 redriven, 1 postponed", "fixed: 2 redriven", "again: 1 rejected",
	}; !slices.Equal(told, wanted) {
		t.Errorf("the audit log has %q, want %q", told, wanted)
	}
}

// Invalid requests and dead letters that cannot be redriven are rejected. A discarded dead letter
// no longer blocks later ones.
func TestRedriveRejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	o, ctx := p.operator(t), t.Context()
	producer, err := kafka.NewProducer(w.stream)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	at := logrecord.PartitionFor([]byte("c1"), 3)
	if err := producer.Send(ctx, w.cfg.Names().ProcessTopic("character"), at, []byte("c1"), []byte("\xff\xffrubbish")); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the invalid record is dead-lettered", func() bool { // poll, because a later transaction may overtake the bad record
		list, err := o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{})
		return err == nil && len(list.GetDeadLetters()) == 1
	})
	w.broken.Store(true)
	credit := rpgv1.CharacterCreditFunds("c1", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 7}}).Step
	if _, err := p.runner.Run(ctx, credit); err == nil {
		t.Fatal("did not panic")
	}
	w.broken.Store(false)
	list, err := o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{})
	if err != nil || len(list.GetDeadLetters()) != 2 || list.GetDeadLetters()[1].GetDisposition() != "unreadable" {
		t.Fatal(list, err)
	}
	rubbish := list.GetDeadLetters()[1].GetOffset()
	_, err = o.Redrive(ctx, &adminv1.RedriveRequest{Concern: "character", Offsets: []int64{999}, DryRun: true})
	wantCode(t, err, codes.NotFound)
	for name, in := range map[string]*adminv1.RedriveRequest{
		"no reason":                   {},
		"a Concern that there is not": {Concern: "charakter", DryRun: true},
		"offsets of nothing":          {Offsets: []int64{1}, DryRun: true},
		"a limit":                     {Limit: -1, DryRun: true},
		"a rate":                      {Rate: 10_000, DryRun: true},
		"a deadline":                  {DeadlineMs: 1, DryRun: true},
		"an offset":                   {Concern: "player", Offsets: []int64{-1}, DryRun: true},
	} {
		if _, err := o.Redrive(ctx, in); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
	if code, body := p.ask(t, http.MethodPost, "/v1/platform/dead-letters:redrive"); code != http.StatusBadRequest ||
		!strings.Contains(fmt.Sprint(body), "reason") {
		t.Errorf("%d %v", code, body)
	}
	out, err := o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed"})
	if err != nil || len(out.GetItems()) != 2 ||
		out.GetItems()[0].GetOutcome() != "postponed" && out.GetItems()[1].GetOutcome() != "postponed" {
		t.Fatal(out, err)
	}
	for _, i := range out.GetItems() {
		if i.GetOffset() == rubbish && (i.GetOutcome() != "rejected" || !strings.Contains(i.GetError(), "still cannot be read")) {
			t.Errorf("%v", i)
		}
	}
	w.wantGold(p, 100, 100)
	out, err = o.Discard(ctx, &adminv1.RedriveRequest{Concern: "character", Offsets: []int64{rubbish}, Reason: "rubbish"})
	if err != nil || redriven(out) != fmt.Sprintf("%d discarded", rubbish) {
		t.Fatal(out, err)
	}
	out, err = o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true})
	if err != nil || len(out.GetItems()) != 1 || out.GetItems()[0].GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
		t.Fatal(out, err)
	}
	w.wantGold(p, 107, 100)
	out, err = o.Discard(ctx, &adminv1.RedriveRequest{
		Concern: "character", Offsets: []int64{out.GetItems()[0].GetOffset()}, Reason: "too late",
	})
	if err != nil || len(out.GetItems()) != 1 || out.GetItems()[0].GetOutcome() != "rejected" {
		t.Errorf("%v %v", out, err)
	}
}

// Concurrent redrives of the same dead letters run each one once.
func TestConcurrentRedrivesRunOnce(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	o, ctx := p.operator(t), t.Context()
	w.broken.Store(true)
	const records = 5
	for range records {
		if _, err := p.runner.Run(ctx, transfer("c1", "c2", 10).Step); err == nil {
			t.Fatal("did not panic")
		}
	}
	w.broken.Store(false)
	var wg sync.WaitGroup
	done := make([]*adminv1.RedriveResponse, 3)
	for n := range done {
		wg.Go(func() {
			for try := 0; try < 20; try++ {
				out, err := o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true, Rate: 1000})
				if err == nil {
					done[n] = out
					return
				}
				if status.Code(err) != codes.Aborted && status.Code(err) != codes.Unavailable {
					t.Error(err)
					return
				}
				time.Sleep(200 * time.Millisecond)
			}
		})
	}
	wg.Wait()
	testkit.Until(t, "all are redriven", func() bool {
		list, err := o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{})
		if err != nil {
			return false
		}
		n := 0
		for _, e := range list.GetDeadLetters() {
			if e.GetRedriveState() == "redriven" {
				n++
			}
		}
		if n < records {
			_, _ = o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true, Rate: 1000})
		}
		return n == records && len(list.GetDeadLetters()) == records
	})
	w.wantGold(p, 100-10*records, 100+10*records)
}

// A redrive that is interrupted at any point and then repeated runs the transaction once. This test
// is not parallel, because failpoints are global.
func TestRedriveInterrupted(t *testing.T) {
	w := newScene(t)
	p := w.start(node.AllRoles())
	w.cast(p)
	o, ctx := p.operator(t), t.Context()
	published, err := registry.Read(ctx, w.stream, w.cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	victim := admin.New(admin.Config{Log: w.stream, Router: topology.NewRouter(published.Versions[len(published.Versions)-1].GetConfig())})
	defer failpointtest.Reset()
	for i, at := range []failpoint.Name{failpoint.RedriveBefore, failpoint.RedriveRecorded, failpoint.RedriveSent} {
		w.broken.Store(true)
		if _, err := p.runner.Run(ctx, transfer("c1", "c2", 10).Step); err == nil {
			t.Fatal("did not panic")
		}
		w.broken.Store(false)
		failpointtest.Set(at, 1, runtime.Goexit)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			out, err := victim.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed"})
			t.Errorf("%s: was not interrupted: %v, %v", at, out, err)
		}()
		<-ended
		for try := range 2 { // the second redrive must find nothing to do
			out, err := o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true, Rate: 1000})
			if err != nil || len(out.GetItems()) != 1-try ||
				try == 0 && out.GetItems()[0].GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
				t.Fatalf("%s: %v, %v", at, out, err)
			}
		}
		w.wantGold(p, 100-10*int64(i+1), 100+10*int64(i+1))
	}
}

// A marker that an older processor could not decode leaves a lock behind. Redriving the marker
// releases the lock and applies its write intent.
func TestRedrivenMarkerReleasesLock(t *testing.T) {
	t.Parallel()
	w := newScene(t, allActive)
	p := w.start(node.Roles{Edge: true, Storage: true, Processor: true}, "player")
	characters := w.start(node.Roles{Processor: true}, "character")
	w.cast(p)
	o, ctx := p.operator(t), t.Context()
	p.stop()
	names := w.cfg.Names()
	// The transaction locks the character and then stalls, because no processor is serving the
	// player Concern. A client would start it there, so the test sends the first visit itself.
	b := txnfunc.List(
		rpgv1.CharacterFund("c1", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 10}}).Step,
		rpgv1.PlayerUpdate(&rpgv1.Player{Id: "p", Active: true}, "active").Step).Step
	id := txn.NewID()
	started, err := txnstate.NewTransaction(id, b, time.Now(), time.Now().Add(5*time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	first, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{
		Visit: &rkcyv1.Visit{Txn: started, Attempt: 1, Target: txnstate.Place("character", "c1")},
	}})
	if err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(w.stream)
	if err == nil {
		err = producer.Send(ctx, names.ProcessTopic("character"), logrecord.PartitionFor([]byte("c1"), 3), []byte("c1"), first)
	}
	if err != nil {
		t.Fatal(err)
	}
	reader, err := kafka.NewReader(w.stream)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	at := logrecord.TopicPartition{Topic: names.StateTopic("character"), Partition: logrecord.PartitionFor([]byte("c1"), 3)}
	testkit.Until(t, "held", func() bool {
		held := false
		if _, err := reader.ReadTo(ctx, at, kafka.OffsetBeginning, func(r logrecord.Record) error {
			s := &rkcyv1.StateRecord{}
			held = held || proto.Unmarshal(r.Value, s) == nil && bytes.Equal(s.GetLock().GetTxnId(), id[:])
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		return held
	})
	characters.stop()
	p = w.start(node.Roles{Edge: true, Storage: true, Processor: true}, "player")
	o = p.operator(t)
	if s, err := p.txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: id.String()}); err != nil {
		t.Fatal(s, err)
	}
	// Act as the older processor, which dead-letters the marker.
	process := logrecord.TopicPartition{Topic: names.ProcessTopic("character"), Partition: at.Partition}
	input, err := kafka.NewFollower(w.stream, kafka.FollowerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	deadLettered := false
	var checkpoint *rkcyv1.Checkpoint
	if _, err := reader.ReadTo(ctx, at, kafka.OffsetBeginning, func(r logrecord.Record) error {
		if s := (&rkcyv1.StateRecord{}); proto.Unmarshal(r.Value, s) == nil && s.GetCheckpoint() != nil {
			checkpoint = s.GetCheckpoint()
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if err := input.Start(map[logrecord.TopicPartition]int64{process: checkpoint.GetNext()}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the record is dead-lettered", func() bool {
		records, err := input.Poll(ctx, 100, 50*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range records {
			pr := &rkcyv1.ProcessRecord{}
			err := proto.Unmarshal(r.Value, pr)
			if err == nil && pr.GetBarrier() != nil {
				continue // the stopped processor sent it to its own partition, but had not read it yet
			}
			if err != nil || pr.GetMarker() == nil {
				t.Fatalf("the process topic has %v (error: %v), want a marker", pr, err)
			}
			value, err := proto.Marshal(&rkcyv1.DeadLetter{
				Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Key: r.Key, Value: r.Value,
				Reason: "unknown kind of process record", TimeMs: time.Now().UnixMilli(),
				Disposition: rkcyv1.Disposition_DISPOSITION_UNREADABLE,
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := producer.Send(ctx, names.DeadLetterTopic("character"), 0, r.Key, value); err != nil {
				t.Fatal(err)
			}
			checkpoint.Sequence, checkpoint.Next = checkpoint.GetSequence()+1, r.Offset+1
			if value, err = proto.Marshal(&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Checkpoint{Checkpoint: checkpoint}}); err != nil {
				t.Fatal(err)
			}
			if err := producer.Send(ctx, at.Topic, at.Partition, []byte(engine.CheckpointKey), value); err != nil {
				t.Fatal(err)
			}
			deadLettered = true
		}
		return deadLettered
	})
	producer.Close()
	input.Close()
	w.start(node.Roles{Processor: true}, "character")
	held := func() bool {
		list, err := o.ListTransactions(ctx, &adminv1.ListTransactionsRequest{Concern: "character", States: []string{"prepared"}})
		if err != nil {
			t.Fatal(err)
		}
		return len(list.GetTransactions()) == 1 && list.GetTransactions()[0].GetTxnId() == id.String()
	}
	short, cancelShort := context.WithTimeout(ctx, 2*time.Second)
	defer cancelShort()
	if _, err := p.FundCharacter(short, fund(1)); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("a held instance was changed: %v", err)
	}
	if !held() {
		t.Fatal("nothing is held")
	}
	out, err := o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "the upgrade is done"})
	if err != nil || len(out.GetItems()) != 1 || out.GetItems()[0].GetOutcome() != "redriven" {
		t.Fatal(out, err)
	}
	testkit.Until(t, "the hold has ended", func() bool { return !held() })
	w.wantGold(p, 110, 100)
}

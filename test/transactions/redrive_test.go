package transactions

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"strings"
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
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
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
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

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

// awaitDeadLetters waits until there are n dead letters, and returns them, newest first.
func awaitDeadLetters(t *testing.T, o adminv1.PlatformServiceClient, n int) (all []*adminv1.DeadLetter) {
	t.Helper()
	testkit.Until(t, fmt.Sprintf("there are %d dead letters", n), func() bool {
		list, err := o.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{})
		all = list.GetDeadLetters()
		return err == nil && len(all) == n
	})
	return all
}

// After a handler is fixed, asynchronous work is redriven once, and keeps its idempotency key. A request whose client got
// the error is not redriven, and neither is a discarded one.
func TestRedrive(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	keyed := func() context.Context { return txnctx.WithKey(ctx, "first", nil) }
	submit := func(ctx context.Context, step txn.TypedStep[*rkcyv1.ResultList], n int) *adminv1.DeadLetter {
		t.Helper()
		if _, err := txn.Submit(ctx, p.Runner, step); err != nil {
			t.Fatal(err)
		}
		return awaitDeadLetters(t, o, n)[0]
	}
	redrive := func(in *adminv1.RedriveRequest, format string, args ...any) *adminv1.RedriveResponse {
		t.Helper()
		in.Concern, in.Reason = "character", "fixed"
		out, err := o.Redrive(ctx, in)
		if want := fmt.Sprintf(format, args...); err != nil || redriven(out) != want {
			t.Fatalf("got %v (error: %v), want %s", out, err, want)
		}
		return out
	}
	w.Broken.Store(true)
	if _, err := p.Runner.Run(ctx, rpgtest.Transfer("c1", "c2", 1).Step); txn.CodeOf(err) != errcode.Internal {
		t.Fatal(err)
	}
	returned := awaitDeadLetters(t, o, 1)[0].GetOffset()
	redrive(&adminv1.RedriveRequest{Offsets: []int64{returned}}, "%d rejected", returned)
	discarded := submit(ctx, rpgtest.Transfer("c1", "c2", 2), 2).GetOffset()
	if _, err := o.Discard(ctx, &adminv1.RedriveRequest{All: true, Reason: "not wanted"}); err != nil {
		t.Fatal(err)
	}
	// The handler is still broken, so the first trade is dead-lettered again.
	first := submit(keyed(), rpgtest.Transfer("c1", "c2", 50), 3).GetOffset()
	redrive(&adminv1.RedriveRequest{Wait: true}, "%d redriven aborted", first)
	again := awaitDeadLetters(t, o, 4)[0].GetOffset()
	// The second trade spends the gold from the first, so it fails if they are reordered.
	second := submit(ctx, rpgtest.Transfer("c2", "c1", 150), 5).GetOffset()

	w.Broken.Store(false)
	redrive(&adminv1.RedriveRequest{DryRun: true}, "%d redriven, %d redriven", again, second)
	w.WantGold(p, 100, 100)
	redrive(&adminv1.RedriveRequest{Wait: true}, "%d redriven committed, %d redriven committed", again, second)
	redrive(&adminv1.RedriveRequest{}, "")
	redrive(&adminv1.RedriveRequest{Offsets: []int64{discarded, second}}, "%d rejected, %d rejected", discarded, second)
	if _, err := p.Runner.Run(keyed(), rpgtest.Transfer("c1", "c2", 50).Step); err != nil {
		t.Errorf("a retry does not get the outcome of the redrive: %v", err)
	}
	w.WantGold(p, 200, 0)

	audit, err := o.ListAudit(ctx, &adminv1.ListAuditRequest{})
	if err != nil || audit.GetEntries()[0].GetAction() != "redrive" || audit.GetEntries()[0].GetOutcome() != "2 rejected" {
		t.Errorf("the audit log is %v (error: %v)", audit, err)
	}
	for name, in := range map[string]*adminv1.RedriveRequest{
		"no reason":                 {All: true},
		"an unknown Concern":        {Concern: "charakter", DryRun: true},
		"offsets without a Concern": {Offsets: []int64{1}, DryRun: true},
		"a negative limit":          {Limit: -1, DryRun: true},
		"a negative offset":         {Concern: "player", Offsets: []int64{-1}, DryRun: true},
	} {
		if _, err := o.Redrive(ctx, in); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A redrive that is interrupted at any point and then repeated runs the transaction once. This test
// is not parallel, because failpoints are global.
func TestRedriveInterrupted(t *testing.T) {
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	published, err := registry.Read(ctx, w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	victim := admin.New(admin.Config{Log: w.Kafka, Router: topology.NewRouter(published.Versions[len(published.Versions)-1].GetConfig())})
	defer failpointtest.Reset()
	for i, at := range []failpoint.Name{failpoint.RedriveBefore, failpoint.RedriveRecorded, failpoint.RedriveSent} {
		w.Broken.Store(true)
		if _, err := txn.Submit(ctx, p.Runner, rpgtest.Transfer("c1", "c2", 10)); err != nil {
			t.Fatal(err)
		}
		awaitDeadLetters(t, o, i+1)
		w.Broken.Store(false)
		failpointtest.Set(at, 1, runtime.Goexit)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			out, err := victim.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed"})
			t.Errorf("%s: was not interrupted: %v, %v", at, out, err)
		}()
		<-ended
		for try := range 2 { // the second redrive must find nothing to do
			out, err := o.Redrive(ctx, &adminv1.RedriveRequest{All: true, Reason: "fixed", Wait: true})
			if err != nil || len(out.GetItems()) != 1-try ||
				try == 0 && out.GetItems()[0].GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
				t.Fatalf("%s: %v, %v", at, out, err)
			}
		}
		w.WantGold(p, 100-10*int64(i+1), 100+10*int64(i+1))
	}
}

// A marker that an older processor could not decode leaves a lock behind. Redriving the marker
// releases the lock and applies its write intent.
func TestRedrivenMarkerReleasesLock(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t, nodetest.AllActive)
	p := w.Start(node.Roles{Edge: true, Storage: true, Processor: true}, "player")
	characters := w.Start(node.Roles{Processor: true}, "character")
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	p.Stop()
	names := w.Config.Names()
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
	producer, err := kafka.NewProducer(w.Kafka)
	if err == nil {
		err = producer.Send(ctx, names.ProcessTopic("character"), logrecord.PartitionFor([]byte("c1"), 3), []byte("c1"), first)
	}
	if err != nil {
		t.Fatal(err)
	}
	reader, err := kafka.NewReader(w.Kafka)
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
	characters.Stop()
	p = w.Start(node.Roles{Edge: true, Storage: true, Processor: true}, "player")
	o = p.Operator(t)
	if s, err := p.Txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: id.String()}); err != nil {
		t.Fatal(s, err)
	}
	// Act as the older processor, which dead-letters the marker.
	process := logrecord.TopicPartition{Topic: names.ProcessTopic("character"), Partition: at.Partition}
	input, err := kafka.NewFollower(w.Kafka, kafka.FollowerConfig{})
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
	w.Start(node.Roles{Processor: true}, "character")
	held := func() bool {
		list, err := o.ListTransactions(ctx, &adminv1.ListTransactionsRequest{Concern: "character", States: []string{"prepared"}})
		if err != nil {
			t.Fatal(err)
		}
		return len(list.GetTransactions()) == 1 && list.GetTransactions()[0].GetTxnId() == id.String()
	}
	short, cancelShort := context.WithTimeout(ctx, 2*time.Second)
	defer cancelShort()
	if _, err := p.FundCharacter(short, rpgtest.Fund(1)); status.Code(err) != codes.DeadlineExceeded {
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
	w.WantGold(p, 110, 100)
}

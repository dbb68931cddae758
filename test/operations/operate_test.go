package operations

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// activate returns a request whose function calls only a player.
func activate(player string) *rpgv1.UpdatePlayerRequest {
	return &rpgv1.UpdatePlayerRequest{
		Player: &rpgv1.Player{Id: player, Active: true}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"active"}},
	}
}

// A paused Concern stays paused across a restart, while other Concerns continue. Nothing is lost
// when it resumes.
func TestPausedConcernSurvivesRestart(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o := p.Operator(t)
	ctx := t.Context()
	_, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("charakter"), Reason: "test"})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	if err == nil || !strings.Contains(err.Error(), `did you mean "character"`) {
		t.Errorf("an unknown Concern: %v", err)
	}
	_, err = o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character")})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	_, err = o.Pause(ctx, &adminv1.PauseRequest{Reason: "test"})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	_, err = o.Resume(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "test"})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)

	paused, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "bad release"})
	if err != nil || len(paused.GetPauses()) != 1 || paused.GetPauses()[0].GetReason() != "bad release" {
		t.Fatalf("pause: %v %v", paused, err)
	}
	refused := func(p *rpgtest.Node) bool {
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		_, err := p.FundCharacter(short, rpgtest.Fund(1))
		return err != nil
	}
	testkit.Until(t, "paused", func() bool { return refused(p) })
	if _, err := p.UpdatePlayer(ctx, activate("p")); err != nil {
		t.Errorf("another Concern: %v", err)
	}
	p.Stop()
	p = w.Start(node.AllRoles())
	o = p.Operator(t)
	if !refused(p) {
		t.Error("the pause was lost in a restart")
	}
	s, err := o.GetStatus(ctx, &adminv1.GetStatusRequest{})
	if err != nil || len(s.GetPauses()) != 1 || s.GetPauses()[0].GetScope().GetConcern() != "character" {
		t.Fatalf("status: %v %v", s.GetPauses(), err)
	}
	for _, c := range s.GetConcerns() {
		for _, part := range c.GetPartitions() {
			if part.GetPaused() != (c.GetName() == "character") {
				t.Errorf("%s[%d]: paused is %v", c.GetName(), part.GetPartition(), part.GetPaused())
			}
		}
	}
	testkit.Until(t, "the status shows no problems", func() bool { // storage workers join after the node is ready
		s, err := o.GetStatus(ctx, &adminv1.GetStatusRequest{})
		return err == nil && len(health.Failures(s.GetProblems())) == 1 && slices.ContainsFunc(s.GetProblems(), health.RequestsPaused.Is)
	})
	// A request that is accepted during the pause blocks until the Concern is resumed.
	done := make(chan error, 1)
	long, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	go func() { _, err := p.FundCharacter(long, rpgtest.Fund(1000)); done <- err }()
	if !refused(p) || len(done) > 0 {
		t.Fatal("a request has not waited")
	}
	if _, err := o.Resume(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "fixed"}); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Errorf("waiting request: %v", err)
	}
	c, err := p.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: "c1"})
	if err != nil || c.GetCurrency().GetGold() < 1100 {
		t.Errorf("%v %v", c, err)
	}
	audit, err := o.ListAudit(ctx, &adminv1.ListAuditRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var actions []string
	for _, e := range audit.GetEntries() {
		actions = append(actions, e.GetAction()+" "+e.GetSubject()+": "+e.GetReason())
	}
	want := []string{"resume Concern character: fixed", "pause Concern character: bad release", "update version 1: "}
	if !slices.Equal(actions, want) {
		t.Errorf("audit %q", actions)
	}
}

// awaitChanges waits until the storage topic contains n changes of an instance. Tests must wait
// because changes are written only after the response has been sent.
func awaitChanges(t *testing.T, o adminv1.PlatformServiceClient, concern, key string, n int) {
	t.Helper()
	testkit.Until(t, "the log has the changes of "+key, func() bool {
		h, err := o.InstanceHistory(t.Context(), &adminv1.InstanceHistoryRequest{Concern: concern, Key: key})
		return err == nil && len(h.GetChanges()) >= n
	})
}

// A paused storage target receives no changes until it is resumed.
func TestPausedTargetCatchesUpOnResume(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	o := p.Operator(t)
	scope := &adminv1.Scope{Target: "main"}
	if _, err := o.Pause(t.Context(), &adminv1.PauseRequest{Scope: scope, Reason: "maintenance"}); err != nil {
		t.Fatal(err)
	}
	view := func() *adminv1.InstanceView {
		v, err := o.ShowInstance(t.Context(), &adminv1.ShowInstanceRequest{Concern: "character", Key: "c1"})
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	testkit.Until(t, "the workers have left", func() bool {
		s, err := o.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		return err == nil && !slices.ContainsFunc(s.GetStorage(), func(s *adminv1.StorageStatus) bool {
			return len(s.GetMembers()) > 0 || !s.GetPaused()
		})
	})
	w.CreateCharacters(p)
	awaitChanges(t, o, "character", "c1", 1)
	if v := view(); v.GetSource() != "feed" || len(v.GetDatabases()) != 1 ||
		!slices.Equal(v.GetDatabases()[0].GetDiffers(), []string{"the database has no row"}) {
		t.Errorf("paused: %v", v)
	}
	if _, err := o.Resume(t.Context(), &adminv1.PauseRequest{Scope: scope, Reason: "done"}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the database has the current version", func() bool {
		return view().GetDatabases()[0].GetVersion() == view().GetVersion()
	})
	if _, err := p.FundCharacter(t.Context(), rpgtest.Fund(5)); err != nil {
		t.Fatal(err)
	}
	awaitChanges(t, o, "character", "c1", 2)
	h, err := o.InstanceHistory(t.Context(), &adminv1.InstanceHistoryRequest{Concern: "character", Key: "c1"})
	if err != nil || len(h.GetChanges()) != 2 || h.GetIncomplete() || h.GetChanges()[0].GetVersion() != 2 ||
		len(h.GetChanges()[0].GetChanges()) == 0 {
		t.Errorf("history: %v %v", h, err)
	}
}

// Every process acknowledges a new configuration version. An edge that does not respond may be
// frozen rather than dead, so it is fenced: any transactions that it submits later are rejected.
func TestAcknowledgementsAndFence(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.Start(node.Roles{Storage: true})
	w.CreateCharacters(p)
	ctx := t.Context()
	names := w.Config.Names()
	const asleep = uint64(77)
	submit := func() *adminv1.TransactionStatus {
		s, err := registry.Read(ctx, w.Kafka, names)
		if err != nil {
			t.Fatal(err)
		}
		producer, err := kafka.NewProducer(w.Kafka)
		if err != nil {
			t.Fatal(err)
		}
		defer producer.Close()
		client, err := txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(s.Current.GetConfig()), Sender: producer, EdgeID: asleep})
		if err != nil {
			t.Fatal(err)
		}
		b := rpgv1.CharacterFund("c1", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 7}}).Step
		id, err := client.Submit(ctx, b)
		if err != nil {
			t.Fatal(err)
		}
		out, err := p.Txns.WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: id.String()})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	if s := submit(); s.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
		t.Fatalf("before: %v", s)
	}
	err := registry.Append(ctx, w.Kafka, names, "member", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{
		Member: &rkcyv1.Member{Id: "sleeper", Roles: []string{"edge"}, Edge: asleep},
	}})
	if err != nil {
		t.Fatal(err)
	}
	cfg := w.Config.Clone()
	cfg.Concerns[0].Retention = &platformv1.Retention{DeadLetter: new("2d")}
	u, err := rollout.PrepareUpdate(ctx, w.Kafka, cfg)
	if err != nil {
		t.Fatal(err)
	}
	v, err := u.Apply(ctx, "test")
	if err != nil {
		t.Fatal(err)
	}
	report, err := registry.AwaitAcks(ctx, w.Kafka, names,
		registry.AckQuery{Version: v.GetVersion(), Timeout: 30 * time.Second, Author: "test"})
	if err != nil || len(report.Acknowledged) != 2 || len(report.Missing) != 0 {
		t.Fatalf("%+v %v", report, err)
	}
	if len(report.Fenced) != 1 || report.Fenced[0].GetId() != "sleeper" {
		t.Fatalf("fenced: %v", report.Fenced)
	}
	testkit.Until(t, "refused", func() bool {
		s := submit()
		return s.GetState() == adminv1.TransactionStatus_STATE_ABORTED && s.GetError().GetCode() == errcode.Unavailable
	})
	// Other edges are unaffected.
	if _, err := p.FundCharacter(ctx, rpgtest.Fund(1)); err != nil {
		t.Error(err)
	}
}

// A bulk cancel affects only the transactions that match its filter, and is recorded in the audit
// log. A dry run changes nothing.
func TestBulkCancel(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	later := func(id string) string {
		b := rpgv1.CharacterFund(id, &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 50}}).Step
		wait, cancel := context.WithTimeout(txntest.StartingAt(ctx, time.Now().Add(2*time.Minute)), 5*time.Minute)
		defer cancel()
		id1, err := w.Client.Submit(wait, b)
		if err != nil {
			t.Fatal(err)
		}
		return id1.String()
	}
	first, second := later("c1"), later("c1")
	other := later("c2")
	filter := &adminv1.ListTransactionsRequest{Concern: "character", Key: "c1", States: []string{"delayed"}}
	testkit.Until(t, "they wait", func() bool {
		all, err := o.ListTransactions(ctx, &adminv1.ListTransactionsRequest{PageSize: 2})
		return err == nil && all.GetTotal() == 3 && len(all.GetTransactions()) == 2 && all.GetNextPageToken() != ""
	})
	testkit.Until(t, "the status counts them", func() bool {
		s, err := o.GetStatus(ctx, &adminv1.GetStatusRequest{})
		return err == nil && len(s.GetWaiting()) == 1 && s.GetWaiting()["delayed"] == 3
	})
	ids := func(r *adminv1.BulkResponse) []string {
		var out []string
		for _, i := range r.GetItems() {
			out = append(out, i.GetTxnId())
		}
		slices.Sort(out)
		return out
	}
	want := []string{first, second}
	slices.Sort(want)
	dry, err := o.CancelTransactions(ctx, &adminv1.BulkRequest{Filter: filter, DryRun: true})
	if err != nil || !slices.Equal(ids(dry), want) || dry.GetAuditId() != "" ||
		dry.GetItems()[0].GetState() != adminv1.TransactionStatus_STATE_DELAYED {
		t.Fatalf("dry run: %v %v", dry, err)
	}
	_, err = o.CancelTransactions(ctx, &adminv1.BulkRequest{Filter: filter})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	_, err = o.CancelTransactions(ctx,
		&adminv1.BulkRequest{Filter: &adminv1.ListTransactionsRequest{States: []string{"lost"}}, Reason: "x"})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	if s, err := p.Txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: first}); err != nil ||
		s.GetState() != adminv1.TransactionStatus_STATE_DELAYED {
		t.Errorf("after a dry run and refusals: %v %v", s, err)
	}
	done, err := o.CancelTransactions(ctx, &adminv1.BulkRequest{Filter: filter, Reason: "wrong amount"})
	if err != nil || !slices.Equal(ids(done), want) || done.GetAuditId() == "" {
		t.Fatalf("%v %v", done, err)
	}
	for _, i := range done.GetItems() {
		if i.GetState() != adminv1.TransactionStatus_STATE_ABORTED || i.GetError() != nil {
			t.Errorf("%v", i)
		}
	}
	if s, err := p.Txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: other}); err != nil ||
		s.GetState() != adminv1.TransactionStatus_STATE_DELAYED {
		t.Errorf("the other: %v %v", s, err)
	}
	w.WantGold(p, 100, 100)
	audit, err := o.ListAudit(ctx, &adminv1.ListAuditRequest{PageSize: 1})
	if err != nil || len(audit.GetEntries()) != 1 || audit.GetNextPageToken() == "" {
		t.Fatalf("%v %v", audit, err)
	}
	if e := audit.GetEntries()[0]; e.GetId() != done.GetAuditId() || e.GetOutcome() != "2 done, 0 failed" ||
		e.GetReason() != "wrong amount" || e.GetAuthor() == "" {
		t.Errorf("%v", e)
	}

	// WatchRecords returns the transaction's records, and the HTTP endpoints work too.
	records, err := o.WatchRecords(ctx, &adminv1.WatchRecordsRequest{TxnId: first, Once: true, Details: true})
	if err != nil {
		t.Fatal(err)
	}
	var what []string
	for {
		r, err := records.Recv()
		if err != nil {
			break
		}
		what = append(what, r.GetWhat())
	}
	for _, w := range []string{"visit", "delayed", "cancel", "error"} {
		if !slices.Contains(what, w) {
			t.Errorf("no %s among %q", w, what)
		}
	}
	for path, want := range map[string]int{
		"/v1/platform": 200, "/v1/platform/status": 200, "/v1/platform/transactions?states=delayed": 200,
		"/v1/platform/transactions?states=lost": 400, "/v1/platform/dead-letters": 200,
		"/v1/platform/dead-letters/character/7": 404, "/v1/platform?version=9": 404,
		"/v1/platform/instances/character/c1": 200, "/v1/platform/instances/character/nobody": 404, "/v1/platform/audit?page_size=-1": 400,
		"/v1/platform/instances/character/c1/history": 200,
	} {
		if code, body := p.Request(t, "GET", path); code != want {
			t.Errorf("%s: %d, want %d: %v", path, code, want, body)
		}
	}
}

// An interrupted bulk operation records its progress in the audit log.
func TestBulkInterrupted(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	for range 2 {
		b := rpgv1.CharacterFund("c1", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 50}}).Step
		wait, cancel := context.WithTimeout(txntest.StartingAt(ctx, time.Now().Add(2*time.Minute)), 5*time.Minute)
		defer cancel()
		if _, err := w.Client.Submit(wait, b); err != nil {
			t.Fatal(err)
		}
	}
	filter := &adminv1.ListTransactionsRequest{Concern: "character", States: []string{"delayed"}}
	testkit.Until(t, "they wait", func() bool {
		all, err := o.ListTransactions(ctx, filter)
		return err == nil && all.GetTotal() == 2
	})
	// Pause the Concern, so that the cancels are not processed.
	if _, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "paused", func() bool { return !reads(p, ctx, "c1") })
	entry := func() *adminv1.AuditEntry {
		list, err := o.ListAudit(ctx, &adminv1.ListAuditRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range list.GetEntries() {
			if e.GetAction() == "cancel" {
				return e
			}
		}
		return nil
	}
	short, interrupt := context.WithCancel(ctx)
	defer interrupt()
	done := make(chan error, 1)
	go func() {
		_, err := o.CancelTransactions(short, &adminv1.BulkRequest{Filter: filter, Reason: "wrong amount"})
		done <- err
	}()
	testkit.Until(t, "begun", func() bool { return entry() != nil })
	interrupt()
	if err := <-done; err == nil {
		t.Error("it was not interrupted")
	}
	testkit.Until(t, "ended", func() bool { return strings.HasPrefix(entry().GetOutcome(), "0 done, ") })
}

// An edge accepts transactions for a paused Concern until half of its in-flight limit is used, and
// then rejects them with the reason for the pause. The other half stays available to other
// Concerns, and the accepted transactions run after the resume.
func TestPausedConcernAtTheEdge(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	w.Config.Edge.MaxInFlight = new(int32(8))
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	if _, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "bad release"}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "paused", func() bool { return !reads(p, ctx, "c1") })
	const waiting = 4
	long, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	done := make(chan error, waiting)
	for range waiting {
		go func() {
			for {
				// Retry if the edge was full because one of the short requests below was using this
				// request's permit.
				if _, err := p.FundCharacter(long, rpgtest.Fund(10)); status.Code(err) != codes.Unavailable {
					done <- err
					return
				}
			}
		}()
	}
	testkit.Until(t, "refused with the reason", func() bool {
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		_, err := p.ReadCharacter(short, &rpgv1.ReadCharacterRequest{Id: "c1"})
		return status.Code(err) == codes.Unavailable && strings.Contains(err.Error(), "bad release") &&
			strings.Contains(err.Error(), "nothing was submitted")
	})
	if _, err := p.UpdatePlayer(ctx, activate("p")); err != nil {
		t.Errorf("another Concern: %v", err)
	}
	if _, err := o.Resume(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "fixed"}); err != nil {
		t.Fatal(err)
	}
	for range waiting {
		if err := <-done; err != nil {
			t.Errorf("accepted request: %v", err)
		}
	}
	w.WantGold(p, 140, 100)
}

// An edge cannot tell that a function needs a paused Concern, so the processor rejects it once the edge is half full.
func TestPausedConcernInFunctions(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	w.Config.Edge.MaxInFlight = new(int32(8))
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	if _, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "bad release"}); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "paused", func() bool { return !reads(p, ctx, "c1") })
	done, waiting := make(chan error, 100), 0
	testkit.Until(t, "a trade is rejected", func() bool {
		go func() { _, err := p.Trade(ctx, rpgtest.Trade(1, 1)); done <- err }()
		select {
		case err := <-done:
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "character is paused") {
				t.Fatalf("with %d trades waiting: %v", waiting, err)
			}
			return true
		case <-time.After(time.Second):
			waiting++
			return false
		}
	})
	if _, err := p.UpdatePlayer(ctx, activate("p")); err != nil {
		t.Errorf("another Concern: %v", err)
	}
	if _, err := o.Resume(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("character"), Reason: "fixed"}); err != nil {
		t.Fatal(err)
	}
	for i := range waiting {
		if err := <-done; err != nil && status.Code(err) != codes.Unavailable {
			t.Errorf("waiting trade %d: %v", i, err)
		}
	}
}

func TestUnreadableRecordIsListedAsDeadLetter(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(ctx, w.Config.Names().ProcessTopic("player"), 0, []byte("k"), []byte("\xff\xffrubbish")); err != nil {
		t.Fatal(err)
	}
	var list *adminv1.ListDeadLettersResponse
	testkit.Until(t, "the record is dead-lettered", func() bool {
		var err error
		list, err = o.ListDeadLetters(ctx, &adminv1.ListDeadLettersRequest{Concern: "player"})
		return err == nil && len(list.GetDeadLetters()) == 1
	})
	e := list.GetDeadLetters()[0]
	if e.GetSourceTopic() != w.Config.Names().ProcessTopic("player") || e.GetReason() == "" || e.GetConcern() != "player" {
		t.Errorf("%v", e)
	}
	one, err := o.GetDeadLetter(ctx, &adminv1.GetDeadLetterRequest{Concern: "player", Offset: e.GetOffset()})
	if err != nil || one.GetRecord() == nil {
		t.Errorf("%v %v", one, err)
	}
	w.WantGold(p, 100, 100)
}

// reads reports whether a character can be read within 300 ms.
func reads(p *rpgtest.Node, ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	_, err := p.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: id})
	return err == nil
}

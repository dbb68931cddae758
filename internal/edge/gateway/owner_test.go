package gateway_test

import (
	"context"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// owner is a fake processor that stores players and runs transactions on them. Its client submits
// the transactions.
type owner struct {
	*txnsubmit.Client
	t testing.TB

	mu       sync.Mutex
	versions map[string]uint64
	players  map[string]*rpgv1.Player
	// view is extra data in a read response that does not affect the instance's version.
	view map[string]*rpgv1.CharacterSummary
	ran  int
	// done holds the responses by idempotency key.
	done map[string]*rkcyv1.Response
	// If hold is true, responses are queued until release is called.
	hold bool
	held [][]byte
}

func newOwner(t testing.TB) *owner {
	t.Helper()
	o := &owner{
		t: t, versions: map[string]uint64{}, players: map[string]*rpgv1.Player{},
		view: map[string]*rpgv1.CharacterSummary{}, done: map[string]*rkcyv1.Response{},
	}
	var err error
	o.Client, err = txnsubmit.New(txnsubmit.Config{Router: o, Sender: o})
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// Route and IdempotencyCoordinator implement txnstate.Router.
func (o *owner) Route(string, string) (string, int32, error) { return "topic", 0, nil }
func (o *owner) IdempotencyCoordinator() string              { return rpgv1.PlayerConcern }

// Send implements txnsubmit.Sender. It runs the transaction immediately.
func (o *owner) Send(_ context.Context, _ string, _ int32, _, value []byte) error {
	r := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(value, r); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	out := &rkcyv1.Response{TxnId: r.GetVisit().GetTxn().GetId()}
	if claim := r.GetVisit().GetTxn().GetIdempotency(); claim != nil {
		if before := o.done[claim.GetKey()]; before != nil {
			again := proto.CloneOf(before)
			again.TxnId, again.OriginalTxnId = out.GetTxnId(), before.GetTxnId()
			raw, err := proto.Marshal(again)
			if err != nil {
				return err
			}
			return o.Deliver(raw)
		}
		out.Signature = claim.GetSignature()
		o.done[claim.GetKey()] = out
	}
	var result *rkcyv1.StepResult
	if call := r.GetVisit().GetTxn().GetCall(); call.GetFunction() != "" {
		run := txnfunc.Set(nil).Run(r.GetVisit(), o)
		if result = run.Result; run.Err != nil {
			out.Error = txnstate.ErrorToProto(run.Err)
		}
	} else if err := o.Call(call); err != nil {
		out.Error = txnstate.ErrorToProto(txn.AsError(err))
	} else {
		result = call.GetResult()
	}
	out.Value, out.Version = result.GetValue(), result.GetVersion()
	o.ran++
	raw, err := proto.Marshal(out)
	if err != nil {
		return err
	}
	if o.hold {
		o.held = append(o.held, raw)
		return nil
	}
	return o.Deliver(raw)
}

// Call implements txnfunc.Host. The caller holds o.mu.
func (o *owner) Call(s *rkcyv1.Step) (err error) {
	if e := txnstate.CheckPrecondition(s, o.versions[s.GetKey()]); e != nil {
		return e
	}
	s.Result, err = o.step(s)
	return err
}

func (o *owner) step(s *rkcyv1.Step) (*rkcyv1.StepResult, error) {
	key := s.GetKey()
	out := &rkcyv1.StepResult{}
	if s.GetAccess() == rkcyv1.Access_ACCESS_READ {
		p := o.players[key]
		view := &rpgv1.PlayerView{Id: key, Username: p.GetUsername()}
		if c := o.view[key]; c != nil {
			view.Characters = []*rpgv1.CharacterSummary{c}
		}
		raw, err := proto.Marshal(view)
		out.Value, out.Version = raw, o.versions[key]
		return out, err
	}
	in := &rkcyv1.UpdatePayload{}
	if err := proto.Unmarshal(s.GetPayload(), in); err != nil {
		return nil, err
	}
	p := &rpgv1.Player{}
	if err := proto.Unmarshal(in.GetValue(), p); err != nil {
		return nil, err
	}
	o.players[key] = p
	o.versions[key]++
	out.Value, out.Version = in.GetValue(), o.versions[key]
	return out, nil
}

// set stores a player with the given version.
func (o *owner) set(key string, version uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.versions[key], o.players[key] = version, &rpgv1.Player{Id: key, Username: "old"}
}

func (o *owner) version(key string) uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.versions[key]
}

// count returns how many transactions were run.
func (o *owner) count() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.ran
}

// release delivers the held responses.
func (o *owner) release() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hold = false
	for _, raw := range o.held {
		if err := o.Deliver(raw); err != nil {
			o.t.Error(err)
		}
	}
	o.held = nil
}

func (o *owner) holdAnswers() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hold = true
}

// owned implements the game's service on top of an owner.
type owned struct {
	rpgv1.UnimplementedRpgServiceServer
	runner txn.Runner
}

// ReadPlayer implements rpgv1.RpgServiceServer.
func (s *owned) ReadPlayer(ctx context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.PlayerView, error) {
	show := rkcyimpl.NewStep(rpgv1.PlayerConcern, in.GetId(), "Show", rkcyv1.Access_ACCESS_READ, in,
		func() *rpgv1.PlayerView { return &rpgv1.PlayerView{} })
	return txn.Do(ctx, s.runner, show)
}

// UpdatePlayer implements rpgv1.RpgServiceServer.
func (s *owned) UpdatePlayer(ctx context.Context, in *rpgv1.UpdatePlayerRequest) (*rpgv1.Player, error) {
	return txn.Do(ctx, s.runner, rpgv1.PlayerUpdate(in.GetPlayer(), txn.AllFields).Final())
}

// Trade implements rpgv1.RpgServiceServer. It involves two instances.
func (s *owned) Trade(ctx context.Context, _ *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	_, err := txn.Do(ctx, s.runner, txnfunc.List(
		rpgv1.PlayerUpdate(&rpgv1.Player{Id: "a"}, txn.AllFields).Step, rpgv1.PlayerUpdate(&rpgv1.Player{Id: "b"}, txn.AllFields).Step))
	return &rpgv1.TradeResponse{}, err
}

func (o *owner) service(t testing.TB) dispatch.Service {
	service := (&fake{}).service(t)
	service.Register = registers(&owned{runner: dispatch.Runner{Runner: o}})
	return service
}

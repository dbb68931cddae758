package reads

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// hidden is a service in which every key has an instance that no end user may see.
type hidden struct {
	txn.Runner
	service *Service
	account budget.Account
	value   []byte
	// masking is the time that the rule takes, and masked counts its calls.
	masking time.Duration
	masked  atomic.Int32
	// latency is the time that a direct read takes, and served counts them.
	latency time.Duration
	served  atomic.Int32
	// attributed is set once a transaction has had a caller.
	attributed atomic.Bool
}

func newHidden(t *testing.T, size int, masking time.Duration) *hidden {
	t.Helper()
	value, err := proto.Marshal(&rkcyv1.UniqueEntry{Value: strings.Repeat("x", size)})
	if err != nil {
		t.Fatal(err)
	}
	h := &hidden{account: budget.NewLedger().Account(budget.User, "mallory", ""), value: value, masking: masking}
	rules, err := access.NewRules(rkcyimpl.Concern{
		Name: "a", New: func() proto.Message { return &rkcyv1.UniqueEntry{} },
		Visibility: &rkcyv1.Visibility{Custom: true}, Level: h.level,
	})
	if err != nil {
		t.Fatal(err)
	}
	h.service = New(Config{
		Types: map[string]string{"a": "rkcy.v1.UniqueEntry"}, Rules: rules, Reader: NewReader(ReaderConfig{Runner: h, Local: h.local}),
		Logger: slog.New(slog.DiscardHandler),
	})
	return h
}

func (h *hidden) level(txn.Caller, proto.Message) concern.Level {
	h.masked.Add(1)
	time.Sleep(h.masking)
	return concern.None
}

func (h *hidden) local(_ context.Context, read tunnel.Read) (answers []tunnel.Answer, _ error) {
	h.served.Add(1)
	time.Sleep(h.latency)
	for range read.Keys {
		answers = append(answers, tunnel.Answer{Instance: &rkcyv1.Instance{Version: 1, Value: h.value}})
	}
	return answers, nil
}

func (h *hidden) Run(ctx context.Context, _ txn.Step) (*txn.Result, error) {
	if access.CallerFrom(ctx) != (txn.Caller{}) {
		h.attributed.Store(true)
	}
	if err := supervise.Sleep(ctx, 5*time.Millisecond); err != nil {
		return nil, err
	}
	return &txn.Result{Version: 1, Value: h.value}, nil
}

func (h *hidden) read(ctx context.Context, keys int) error {
	in := &edgev1.ReadRequest{Concern: "a"}
	for i := range keys {
		in.Keys = append(in.Keys, strconv.Itoa(i))
	}
	_, err := h.service.Read(h.asUser(ctx), in)
	return err
}

func (h *hidden) asUser(ctx context.Context) context.Context {
	return txn.WithCaller(budget.With(ctx, h.account), txn.Caller{ID: "jwt:mallory", Name: "mallory", EndUser: true})
}

// readDirectly makes n direct reads at once.
func (h *hidden) readDirectly(ctx context.Context, n int) {
	var reads sync.WaitGroup
	for range n {
		reads.Go(func() { _, _, _ = h.service.ReadDirectly(h.asUser(ctx), txn.Step{Concern: "a", Key: "k"}) })
	}
	reads.Wait()
}

func TestMaskingOfDirectReadsStopsAtTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHidden(t, 0, 500*time.Millisecond)
		h.readDirectly(t.Context(), 100)
		if n := h.masked.Load(); n == 0 || n > 6 {
			t.Errorf("%d instances were masked for 500 ms each, with a budget of 2 s", n)
		}
	})
}

func TestBurstOfDirectReadsStopsAtTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHidden(t, 1_000_000, 0)
		h.latency = time.Millisecond
		h.readDirectly(t.Context(), 200)
		if n := h.served.Load(); n < 40 || n > 41+maxTransactions {
			t.Errorf("%d MB were read, with a budget of 40", n)
		}
	})
}

func TestMembershipsNeedNoLeaseIfLeasedReadsAreOff(t *testing.T) {
	h := newHidden(t, 0, 0)
	h.service.cfg.Reader.cfg.Local = nil
	found := false
	h.service.cfg.Reader.Memberships(t.Context(), "a", []string{"k"}, func(string, *rkcyv1.Instance) { found = true })
	if !found || h.served.Load() > 0 {
		t.Errorf("found: %v, with %d direct reads", found, h.served.Load())
	}
}

// The caller of a transaction can look up its status, which would show that a hidden instance exists.
func TestTransactionOfReadHasNoCaller(t *testing.T) {
	h := newHidden(t, 0, 0)
	h.service.cfg.Reader.cfg.Local = nil
	if err := h.read(t.Context(), 1); err != nil || h.attributed.Load() {
		t.Errorf("error %v, has a caller: %v", err, h.attributed.Load())
	}
}

func TestMaskingOfReadsStopsAtTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHidden(t, 0, 500*time.Millisecond)
		var reads sync.WaitGroup
		for range 10 {
			reads.Go(func() {
				err := h.read(t.Context(), 100)
				if err == nil || budget.WaitOf(txn.AsError(err)) == 0 {
					t.Errorf("got %v, want the refusal of a caller who is over budget", err)
				}
			})
		}
		reads.Wait()
		if n := h.masked.Load(); n > 6 {
			t.Errorf("%d instances were masked for 500 ms each, with a budget of 2 s", n)
		}
	})
}

func TestReadIsChargedForBytesThatItsCallerDoesNotGet(t *testing.T) {
	for _, inTransactions := range []bool{false, true} {
		for _, timeout := range []time.Duration{time.Millisecond, time.Minute} {
			synctest.Test(t, func(t *testing.T) {
				h := newHidden(t, 1_000_000, 0)
				if inTransactions {
					h.service.cfg.Reader.cfg.Local = nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				_ = h.read(ctx, 10) // it may be too late
				if used := h.account.Used(); used != 25 {
					t.Errorf("transactions %v, timeout %v: 10 MB have used %d%% of the budget, want 25%%", inTransactions, timeout, used)
				}
			})
		}
	}
}

// The price of its keys overdraws the budget again. If that refused the read, every punctual retry would fail.
func TestReadThatIsJustWithinTheBudgetSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHidden(t, 5000, 100*time.Microsecond)
		h.account.Charge(time.Hour)
		if err := h.read(t.Context(), 100); err != nil {
			t.Error(err)
		}
	})
}

package faults

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// sagas runs purchases that move money between the ledger and a payment provider, and have steps that cannot be
// undone. An end user sends them with hostile deadlines, an operator cancels some, and the processes, the database and
// the provider fail. Every purchase must end complete or without effect, or else be reported as stuck.
func sagas(t *testing.T) {
	m := openMarket(t)
	stop := m.startClients()
	m.progress()
	m.causeMishaps()
	for _, o := range m.outages() {
		end := o.begin()
		for range 2 {
			m.cancel(m.submit(purchase{Cards: []string{goodCard}}))
		}
		time.Sleep(max(*duration/4, 2*time.Second))
		end()
		t.Logf("%s: %d purchases so far", o.name, m.acknowledged.Load())
		m.progress()
	}
	stop()
	m.cancels.Wait()

	first := m.awaitAudit()
	m.repeatKeyed()
	last := m.awaitAudit()
	testkit.Eventually(t, "the database matches the feed", func() error { return m.arena.compareRows(m.feed(), "") })
	m.arena.verifyDatabase()
	if first.complete < 100 || first.fellBack < 5 || first.outlived < 5 {
		t.Errorf("too few purchases have succeeded: %+v", first)
	}
	t.Logf("MEASURED sagas: %d requests; %+v; after the retries, %+v", len(m.orders), first, last)
}

// market is a bank whose clients make purchases.
type market struct {
	*bank
	admin    *admin.Service
	provider *cardProvider
	url      string // of the provider
	database *link
	token    string // of the end user
	// acknowledged counts the successful responses.
	acknowledged atomic.Int64
	// lastError is the latest error of a request with an ordinary deadline.
	lastError atomic.Pointer[error]
	cancels   sync.WaitGroup
	orders    []*order // guarded by bank.mu while clients run
}

// order is a purchase, and what its client knows about it.
type order struct {
	transfer
	// key is the idempotency key, or empty.
	key string
	// id is the transaction id of a purchase that was submitted without waiting.
	id string
	// hostile is set if the first request had a hostile deadline.
	hostile                 bool
	acknowledged, cancelled bool
}

func openMarket(t *testing.T) *market {
	t.Helper()
	a := shared(t, twoActive)
	database, through := a.throughPostgres()
	through(&a.site)
	a.site.TokenKey = filepath.Join(t.TempDir(), "key")
	issuer, err := devtoken.LoadOrCreate(a.site.TokenKey)
	if err != nil {
		t.Fatal(err)
	}
	m := &market{admin: a.admin(), provider: &cardProvider{}, database: database.link}
	m.token, err = issuer.Token(auth.Principal{Name: "mallory"})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(m.provider)
	t.Cleanup(server.Close)
	m.url, m.bank = server.URL, openBank(t, a)
	t.Cleanup(m.cancels.Wait)
	var accounts []step // rich enough for a run of any length
	for i := range perConcern {
		accounts = append(accounts, step{Concern: left, Key: buyer(i), Command: txn.CommandCreate, Entry: entry{0, 1 << 40}.String()})
	}
	testkit.RetryOn(t, testkit.Outage, func() error {
		_, err := call(t.Context(), m.running["edge"].connect(), accounts)
		if status.Code(err) == codes.AlreadyExists {
			return nil
		}
		return err
	})
	return m
}

func buyer(i int) string { return "buyer-" + key(i) }

// cardProvider is the shop's fake provider, with the cards lostCard and deadCard.
type cardProvider struct {
	partner.Fake
	// lost is the set of keys with which lostCard has been used.
	lost sync.Map
}

func (p *cardProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var charge partner.Charge
	body, _ := io.ReadAll(r.Body) // the fake rejects a truncated body
	_ = json.Unmarshal(body, &charge)
	r.Body = io.NopCloser(bytes.NewReader(body))
	switch key := r.Header.Get("Idempotency-Key"); charge.Card {
	case deadCard:
		http.Error(w, "no route to the bank", http.StatusBadGateway)
	case lostCard:
		if _, again := p.lost.LoadOrStore(key, true); again {
			_ = json.NewEncoder(w).Encode(map[string]string{"key": key, "refused": "a request with this key is in progress"})
			return
		}
		p.Fake.ServeHTTP(httptest.NewRecorder(), r)
		<-r.Context().Done()
	default:
		p.Fake.ServeHTTP(w, r)
	}
}

type outage struct {
	name  string
	begin func() (end func())
}

// outages returns the outages in an order that depends on the seed.
func (m *market) outages() []outage {
	provider := func(f partner.Faults) func() func() {
		return func() func() {
			m.provider.SetFaults(f)
			return func() { m.provider.SetFaults(partner.Faults{}) }
		}
	}
	all := []outage{
		{"the database is down", func() func() { m.database.shut(true); return m.database.heal }},
		{"the provider is down", provider(partner.Faults{Fail: 1})},
		{"the provider times out", provider(partner.Faults{Hang: 1})},
		{"the processors are killed", func() func() {
			m.running["processor-1"].kill()
			return func() {
				m.replace("processor-1", firstRelease, (*process).kill)
				m.replace("processor-2", firstRelease, (*process).kill)
			}
		}},
		{"the storage worker and the edge are killed", func() func() {
			m.running["storage"].kill()
			return func() {
				m.replace("edge", firstRelease, (*process).kill)
				m.replace("storage", firstRelease, (*process).kill)
			}
		}},
	}
	source(0).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// add records a new purchase.
func (m *market) add(p purchase, keyed bool) *order {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := len(m.orders)
	p.Provider = m.url
	o := &order{transfer: transfer{Op: int64(n + 1), From: buyer(n % perConcern), To: key(n / perConcern % perConcern), Purchase: &p}}
	if keyed {
		o.key = uuid.Must(uuid.NewV7()).String()
	}
	m.orders = append(m.orders, o)
	return o
}

// call sends a purchase as the end user.
func (m *market) call(o *order, timeout time.Duration, headers ...string) (metadata.MD, error) {
	headers = append(headers, "authorization", "Bearer "+m.token)
	if o.key != "" {
		headers = append(headers, edge.IdempotencyKey, o.key)
	}
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(m.t.Context(), headers...), timeout)
	defer cancel()
	var header metadata.MD
	err := m.load.edge(source(0)).Invoke(ctx, transferMethod, toJSON(o.transfer), &wrapperspb.BytesValue{}, grpc.Header(&header))
	return header, err
}

// send sends a purchase and waits for its outcome.
func (m *market) send(o *order, timeout time.Duration) error {
	_, err := m.call(o, timeout)
	if err == nil {
		o.acknowledged = true
		m.acknowledged.Add(1)
	} else if timeout >= opTimeout {
		m.lastError.Store(&err)
	}
	return err
}

// submit starts a purchase, and does not wait for its outcome.
func (m *market) submit(p purchase) *order {
	m.t.Helper()
	o := m.add(p, true)
	header, err := m.call(o, patience, edge.PreferKey, "respond-async")
	if err != nil {
		m.t.Fatalf("submit %v: %v", o, err)
	}
	o.id = strings.Join(header.Get(edge.TxnIDKey), "")
	return o
}

// cancel cancels a purchase in the background, because its compensations may have to wait for the end of an outage.
func (m *market) cancel(o *order) {
	o.cancelled = true
	m.cancels.Go(func() {
		ctx, cancel := context.WithTimeout(m.t.Context(), patience)
		defer cancel()
		_, err := (&admin.TransactionService{Platform: m.admin}).CancelTransaction(ctx,
			&adminv1.CancelTransactionRequest{Id: o.id, Reason: "test"})
		if err != nil { // it may have come too late; the audit decides
			m.t.Logf("cancel %v: %v", o, err)
		}
	})
}

// causeMishaps submits a purchase for each mishap, before and after the step that cannot be undone.
func (m *market) causeMishaps() {
	m.t.Helper()
	cards := []string{goodCard}
	for _, what := range []mishap{panics, exhausts} {
		m.submit(purchase{Cards: cards, Early: what})
		m.submit(purchase{Cards: cards, Late: what})
	}
	early, late := m.submit(purchase{Cards: cards, Early: stalls}), m.submit(purchase{Cards: cards, Late: stalls})
	testkit.Eventually(m.t, "the purchases stall", func() error {
		if all := m.books(m.feed()); all[early.Op].charged == 0 || all[late.Op].credited == 0 {
			return fmt.Errorf("they are at %+v and %+v", all[early.Op], all[late.Op])
		}
		return nil
	})
	m.cancel(early)
	m.cancel(late)
}

// startClients sends purchases until the returned function is called. Half of the clients choose hostile deadlines.
func (m *market) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	var wg sync.WaitGroup
	for i := range uint64(clients / 4) {
		wg.Go(func() {
			for rng := source(i + 1); ctx.Err() == nil; time.Sleep(rest) {
				o, timeout := m.add(randomPurchase(rng), rng.IntN(2) == 0), opTimeout
				if i%2 == 0 {
					o.hostile, timeout = true, hostileTimeout(rng)
				}
				_ = m.send(o, timeout) // the audit decides
			}
		})
	}
	stop = func() { cancel(); wg.Wait() }
	m.t.Cleanup(stop)
	return stop
}

func randomPurchase(rng *rand.Rand) purchase {
	choices := [][]string{
		nil, nil, nil, {goodCard}, {goodCard}, {declinedCard, goodCard}, {lostCard, goodCard}, {lostCard, declinedCard},
	}
	return purchase{Cards: choices[rng.IntN(len(choices))]}
}

// hostileTimeout returns a timeout that is meant to pass between two steps: 1 to 7 ms or, for machines on which the
// first step takes longer than that, up to 16 times as much.
func hostileTimeout(rng *rand.Rand) time.Duration {
	timeout := time.Millisecond + time.Duration(rng.Int64N(int64(6*time.Millisecond)))
	if rng.IntN(2) == 0 {
		return timeout
	}
	return timeout << (1 + rng.IntN(4))
}

// progress waits until further purchases have succeeded.
func (m *market) progress() {
	m.t.Helper()
	want := m.acknowledged.Load() + 20
	testkit.Eventually(m.t, "purchases succeed", func() error {
		if got := m.acknowledged.Load(); got < want {
			return errors.Join(fmt.Errorf("%d of %d have succeeded", got, want), *cmp.Or(m.lastError.Load(), new(error)))
		}
		return nil
	})
}

// repeatKeyed repeats every request that has an idempotency key. One that nothing keeps from succeeding must succeed.
func (m *market) repeatKeyed() {
	m.t.Helper()
	var group errgroup.Group
	group.SetLimit(clients)
	for _, o := range m.orders {
		if o.key == "" {
			continue
		}
		group.Go(func() error {
			if err := m.send(o, patience); err != nil && !o.doomed() && !o.cancelled {
				return fmt.Errorf("the retry of %v: %w", o, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		m.t.Error(err)
	}
}

func (o *order) String() string {
	p := o.Purchase
	return fmt.Sprintf("purchase %d (cards %q, early %q, late %q, hostile %t, cancelled %t, acknowledged %t)",
		o.Op, p.Cards, p.Early, p.Late, o.hostile, o.cancelled, o.acknowledged)
}

// doomed reports whether the purchase cannot be completed.
func (o *order) doomed() bool {
	p := o.Purchase
	return p.Early != "" || p.Late != "" || len(p.Cards) > 0 && !slices.Contains(p.Cards, goodCard)
}

// books holds the amounts that a purchase has moved. charged counts only the charges that have not been refunded.
type books struct{ debited, returned, charged, credited, fee int64 }

// surplus returns the amount of money that the purchase has created.
func (b books) surplus() int64 { return b.returned + b.credited + b.fee - b.debited - b.charged }

// books returns the books of all purchases, by operation.
func (m *market) books(f *feed) map[int64]books {
	all := map[int64]books{}
	for at, r := range f.last {
		list, _, err := entries(&instance{Paths: strings.Fields(r.entries)})
		if err != nil {
			m.t.Fatal(err)
		}
		for _, e := range list {
			op := max(e.op, -e.op)
			b := all[op]
			switch {
			case e.op < 0:
				b.returned += e.amount
			case at.Concern == left:
				b.debited -= e.amount
			case at.Key == transfer{Op: op}.feeAccount():
				b.fee += e.amount
			default:
				b.credited += e.amount
			}
			all[op] = b
		}
	}
	delete(all, 0) // the initial balances
	for _, d := range m.provider.Done() {
		if d.Paid() {
			op, _ := strconv.ParseInt(d.Charge.Order, 10, 64) // an invalid order counts as operation 0, which no client sends
			b := all[op]
			b.charged += d.Charge.Amount
			all[op] = b
		}
	}
	return all
}

// tally counts the purchases by their outcome.
type tally struct {
	complete, undone, untouched, stuck int
	// fellBack counts the complete purchases whose first card was lostCard. outlived counts those whose client had
	// given up after a hostile deadline.
	fellBack, outlived int
	// owed is the sum of the fees that the stuck purchases have taken in but not paid.
	owed int64
}

// add counts a purchase, and reports whether its books are ones that it may end with.
func (n *tally) add(o *order, got books, stuck bool) bool {
	p := o.Purchase
	complete := books{debited: p.debit(), charged: fromWallet + fromCard - p.debit(), credited: toSeller, fee: fee}
	withoutFee := complete
	withoutFee.fee = 0
	switch {
	case stuck:
		n.stuck++
		n.owed += fee - got.fee
		cancelledLate := o.cancelled && !o.doomed() && (got == withoutFee || got == complete)
		return !o.acknowledged && (p.Late != "" && got == withoutFee || cancelledLate)
	case got == complete:
		n.complete++
		if slices.Contains(p.Cards, lostCard) {
			n.fellBack++
		}
		if o.hostile && !o.acknowledged {
			n.outlived++
		}
		return !o.doomed()
	case got == books{debited: p.debit(), returned: p.debit()}:
		n.undone++ // no deadline or outage may cause this
		return !o.acknowledged && p.Late == "" && (o.doomed() || o.cancelled)
	default:
		n.untouched++
		return got == books{} && !o.acknowledged && p.Early == "" && p.Late == "" && (o.id == "" || o.cancelled)
	}
}

// awaitAudit waits until audit succeeds. Purchases whose clients have given up may still be running.
func (m *market) awaitAudit() (n tally) {
	m.t.Helper()
	testkit.Eventually(m.t, "money is conserved", func() (err error) {
		if n, err = m.audit(); err != nil {
			time.Sleep(2 * time.Second) // each audit reads the log
		}
		return err
	})
	return n
}

// audit checks the books of every purchase, the total, and that the status reports the stuck sagas.
func (m *market) audit() (n tally, err error) {
	ctx := m.t.Context()
	report, err := m.admin.GetStatus(ctx, &adminv1.GetStatusRequest{})
	if err != nil {
		return n, err
	}
	list, err := m.admin.ListTransactions(ctx, &adminv1.ListTransactionsRequest{States: []string{logreader.StateStuck}})
	if err != nil {
		return n, err
	}
	stuck := map[string]bool{}
	for _, w := range list.GetTransactions() {
		stuck[w.GetTxnId()] = true
	}
	f := m.feed()
	all, wrong := m.books(f), slices.Clone(f.faults)
	var surplus int64
	for _, b := range all {
		surplus += b.surplus()
	}
	for _, o := range m.orders {
		if !n.add(o, all[o.Op], stuck[o.id]) {
			wrong = append(wrong, fmt.Sprintf("%v has %+v; stuck: %t", o, all[o.Op], stuck[o.id]))
		}
	}
	var errs []error
	if surplus != -n.owed {
		errs = append(errs, fmt.Errorf("the total has changed by %d, but the stuck sagas account for %d", surplus, -n.owed))
	}
	problems, waiting := health.Failures(report.GetProblems()), report.GetWaiting()
	// Each processor reports its own sagas.
	reported := len(problems) > 0 && !slices.ContainsFunc(problems, func(p string) bool { return !strings.Contains(p, "saga_stuck") })
	if !reported || len(waiting) != 1 || waiting[logreader.StateStuck] != int64(n.stuck) {
		errs = append(errs, fmt.Errorf("the status has the problems %q and the waiting transactions %v; want only %d stuck sagas",
			problems, waiting, n.stuck))
	}
	if len(wrong) > 0 {
		errs = append(errs, fmt.Errorf("%d violations, including:\n%s", len(wrong), strings.Join(wrong[:min(len(wrong), 12)], "\n")))
	}
	return n, errors.Join(errs...)
}

package releases

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// accountRow has the fields of an account that every release of the application has.
type accountRow struct {
	ID      string    `json:"id"`
	Balance int64     `json:"balance,string"`
	Holder  string    `json:"holder"`
	Opened  time.Time `json:"opened"`
}

func newAccount(id string) accountRow {
	return accountRow{ID: id, Holder: "holder of " + id, Opened: time.Now().UTC().Truncate(time.Microsecond)}
}

// object is a request in JSON.
type object map[string]any

// invoke calls a method as a client that was generated from service. It converts in and out through JSON, and omits
// the fields that such a client does not know.
func invoke(ctx context.Context, c grpc.ClientConnInterface, service protoreflect.ServiceDescriptor, name string, in, out any) error {
	method := service.Methods().ByName(protoreflect.Name(name))
	request, response := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	text, err := json.Marshal(in)
	if err != nil {
		return err
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(text, request); err != nil {
		return err
	}
	if err := c.Invoke(ctx, fmt.Sprintf("/%s/%s", service.FullName(), name), request, response); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if text, err = protojson.Marshal(response); err != nil || out == nil {
		return err
	}
	return json.Unmarshal(text, out)
}

// tellers is the number of clients that send requests throughout a release drill.
const tellers = 4

// books is the load of a release drill, and the ledger of its acknowledged requests. It sends each request once,
// through the Go client with its default settings, so any error fails the drill.
type books struct {
	t      *testing.T
	oncall *oncall.Watch
	first  protoreflect.ServiceDescriptor // the API of the first release

	// gate is read-locked during each round of requests. It guards edges and transfers.
	gate sync.RWMutex
	// edges lists the addresses that the clients know, and transfers is the API with which they send transfers.
	edges     []string
	transfers protoreflect.ServiceDescriptor

	rounds [tellers]atomic.Int64

	mu       sync.Mutex
	accounts map[string]accountRow
	fees     map[string]int64 // by bank
}

func payerOf(teller int) string { return fmt.Sprint("payer", teller) }

func payeeOf(teller int) string { return fmt.Sprint("payee", teller) }

// hold calls fn while the tellers have no request under way.
func (b *books) hold(fn func()) {
	b.gate.Lock()
	defer b.gate.Unlock()
	fn()
}

// open creates accounts.
func (b *books) open(ctx context.Context, c grpc.ClientConnInterface, accounts ...accountRow) error {
	if err := invoke(ctx, c, b.first, "Open", object{"accounts": accounts}, nil); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, a := range accounts {
		b.accounts[a.ID] = a
	}
	return nil
}

// move records a transfer, and returns the payer's account.
func (b *books) move(from, to string, amount int64) accountRow {
	b.mu.Lock()
	defer b.mu.Unlock()
	payer, payee := b.accounts[from], b.accounts[to]
	payer.Balance -= amount
	payee.Balance += amount
	b.accounts[from], b.accounts[to] = payer, payee
	return payer
}

// collected returns the sum of all fees.
func (b *books) collected() (sum int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, fees := range b.fees {
		sum += fees
	}
	return sum
}

// round makes a transfer. Every fourth round also opens an account, which needs the database.
func (b *books) round(ctx context.Context, c grpc.ClientConnInterface, teller int) error {
	n, from, bank := b.rounds[teller].Load(), payerOf(teller), fmt.Sprint("bank", teller%2)
	amount := 2 + n%7
	var got accountRow
	request := object{"from": from, "to": payeeOf(teller), "amount": amount, "bank": bank}
	if err := invoke(ctx, c, b.transfers, "Transfer", request, &got); err != nil {
		return err
	}
	want := b.move(from, payeeOf(teller), amount)
	if got.Balance == want.Balance-1 { // the release that has banks charges a fee
		want.Balance--
		b.mu.Lock()
		b.accounts[from] = want
		b.fees[bank]++
		b.mu.Unlock()
	}
	if got.Balance != want.Balance {
		return fmt.Errorf("after a transfer, %s has %d, want %d", from, got.Balance, want.Balance)
	}
	if n%4 != 0 {
		return nil
	}
	return b.open(ctx, c, newAccount(fmt.Sprintf("new%d-%05d", teller, n)))
}

// serve runs a teller until stop is closed or a request fails.
func (b *books) serve(teller int, stop <-chan struct{}) error {
	var c *client.Client
	var edges []string
	closeClient := func() {
		if c != nil {
			c.Close()
		}
	}
	defer closeClient()
	next := func() (err error) {
		b.gate.RLock()
		defer b.gate.RUnlock()
		if !slices.Equal(edges, b.edges) { // as service discovery would, tell the client about a new process
			closeClient()
			edges = b.edges
			if c, err = client.New(client.Config{Addrs: edges}); err != nil {
				return err
			}
		}
		return b.round(b.t.Context(), b.oncall.Conn(c), teller)
	}
	for {
		if err := next(); err != nil {
			return fmt.Errorf("teller %d: %w", teller, err)
		}
		b.rounds[teller].Add(1)
		select {
		case <-stop:
			return nil
		case <-time.After(80 * time.Millisecond):
		}
	}
}

// readMoney sums all money, which is 0 because accounts start empty and may be overdrawn. The table of banks does not
// exist at first, so the statement reads it through query_to_xml.
const readMoney = `SELECT (SELECT coalesce(sum(balance), 0) FROM account)::bigint + CASE WHEN to_regclass('bank') IS NULL THEN 0
	ELSE (xpath('//n/text()', query_to_xml('SELECT coalesce(sum(fees), 0) n FROM bank', true, true, '')))[1]::text::bigint END`

// audit checks that the tables hold only whole transactions, until stop is closed.
func (b *books) audit(dsn string, stop <-chan struct{}) error {
	ctx := b.t.Context()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	for {
		var sum int64
		if err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
			return tx.QueryRow(ctx, readMoney).Scan(&sum)
		}); err != nil {
			return err
		}
		if sum != 0 {
			return fmt.Errorf("the tables hold part of a transaction: the money sums to %d", sum)
		}
		select {
		case <-stop:
			return nil
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// start runs the tellers and the audit until the returned function is called.
func (b *books) start(dsn string) (stop func()) {
	var running sync.WaitGroup
	stopped := make(chan struct{})
	report := func(err error) {
		if err != nil {
			b.t.Errorf("%s: %v", time.Now().Format(time.StampMilli), err)
		}
	}
	for teller := range tellers {
		running.Go(func() { report(b.serve(teller, stopped)) })
	}
	running.Go(func() { report(b.audit(dsn, stopped)) })
	return sync.OnceFunc(func() {
		close(stopped)
		running.Wait()
	})
}

// awaitRounds waits until every teller has made transfers and opened an account. It ends the test if that has failed.
func (b *books) awaitRounds() {
	b.t.Helper()
	var want [tellers]int64
	for teller := range tellers {
		want[teller] = b.rounds[teller].Load() + 5
	}
	testkit.Eventually(b.t, "requests are acknowledged", func() error {
		if b.t.Failed() {
			b.t.FailNow()
		}
		for teller := range tellers {
			if b.rounds[teller].Load() < want[teller] {
				return fmt.Errorf("teller %d is waiting", teller)
			}
		}
		return nil
	})
}

// compare returns an error unless the tables hold exactly the ledger. The caller holds the tellers.
func (b *books) compare(s *programtest.Platform) error {
	rows, done, err := s.Query(`SELECT id, balance, holder, (opened #>> '{}')::timestamptz FROM account`)
	defer done()
	if err != nil {
		return err
	}
	stored, err := pgx.CollectRows(rows, pgx.RowToStructByPos[accountRow])
	if err != nil {
		return err
	}
	if len(stored) != len(b.accounts) {
		return fmt.Errorf("%d accounts are stored, want %d", len(stored), len(b.accounts))
	}
	for _, a := range stored {
		a.Opened = a.Opened.UTC()
		if a != b.accounts[a.ID] {
			return fmt.Errorf("a row is %v, want %v", a, b.accounts[a.ID])
		}
	}
	if len(b.fees) == 0 {
		return nil
	}
	fees, err := programtest.Value[map[string]int64](s, "SELECT json_object_agg(id, fees) FROM bank")
	if err == nil && !maps.Equal(fees, b.fees) {
		err = fmt.Errorf("the banks have %v, want %v", fees, b.fees)
	}
	return err
}

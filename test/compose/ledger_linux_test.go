package compose

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

const (
	clients = 8
	// opening is the balance with which each client's payer starts.
	opening = 1_000_000_000
)

// ledger has clients that each move coins from a payer to a payee of their own, one at a time, and count them.
type ledger struct {
	*project

	acknowledged [clients]atomic.Int64
}

// open creates the accounts of the clients.
func (l *ledger) open() {
	l.t.Helper()
	for i := range clients {
		for _, body := range []string{fmt.Sprintf(`{"id": "payer%d", "balance": %d}`, i, opening), fmt.Sprintf(`{"id": "payee%d"}`, i)} {
			if _, err := l.request(l.t.Context(), http.MethodPost, "/v1/accounts", uuid.NewString(), body); err != nil {
				l.t.Fatal(err)
			}
		}
	}
}

func (l *ledger) balance(id string) int64 {
	l.t.Helper()
	text, err := l.request(l.t.Context(), http.MethodGet, "/v1/accounts/"+id, "", "")
	var got struct {
		Balance int64 `json:",string"`
	}
	if err != nil || json.Unmarshal(text, &got) != nil {
		l.t.Fatalf("%s: got %s, %v", id, text, err)
	}
	return got.Balance
}

// recount takes the number of transfers from the program, after the test has dropped some on purpose, or has skipped steps.
func (l *ledger) recount() {
	l.t.Helper()
	for i := range clients {
		l.acknowledged[i].Store(l.balance(fmt.Sprint("payee", i)))
	}
}

// errNoAnswer marks the failures after which a client must repeat its request.
var errNoAnswer = errors.New("no answer")

// request calls the API through the proxy, as the first admin.
func (p *project) request(ctx context.Context, method, path, key, body string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, method, "https://"+domain+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-Api-Key", p.adminKey)
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	response, err := p.web.Do(r)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoAnswer, err)
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", errNoAnswer, err)
	case response.StatusCode >= http.StatusBadGateway:
		return nil, fmt.Errorf("%w: %s: %s", errNoAnswer, response.Status, text)
	case response.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return text, nil
}

// load starts the clients, and waits until they are under way. The function that it returns waits until each has an answer to
// its last request, or until ctx ends, and returns the duration of the slowest transfer.
func (l *ledger) load(ctx context.Context) (stop func() time.Duration) {
	var running sync.WaitGroup
	var stopping atomic.Bool
	var slowest [clients]time.Duration
	for i := range clients {
		running.Go(func() {
			for ; !stopping.Load(); time.Sleep(500 * time.Millisecond) {
				start := time.Now()
				if err := l.transfer(ctx, i); err != nil {
					if ctx.Err() == nil {
						l.t.Errorf("a transfer has failed: %v", err)
					}
					return
				}
				l.acknowledged[i].Add(1)
				slowest[i] = max(slowest[i], time.Since(start))
			}
		})
	}
	stop = func() (longest time.Duration) {
		stopping.Store(true)
		running.Wait()
		for _, d := range slowest {
			longest = max(longest, d)
		}
		return longest
	}
	l.t.Cleanup(func() { stop() })
	l.awaitProgress()
	return stop
}

// transfer repeats one request with the same key until it has an answer.
func (l *ledger) transfer(ctx context.Context, client int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	key, body := uuid.NewString(), fmt.Sprintf(`{"from": "payer%d", "to": "payee%[1]d", "amount": 1}`, client)
	for {
		_, err := l.request(ctx, http.MethodPost, "/v1/transfers", key, body)
		if !errors.Is(err, errNoAnswer) || supervise.Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

func (l *ledger) total() (n int64) {
	for i := range l.acknowledged {
		n += l.acknowledged[i].Load()
	}
	return n
}

func (l *ledger) awaitProgress() {
	l.t.Helper()
	want := l.total() + 50
	l.await("transfers are acknowledged", func() error {
		if got := l.total(); got < want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
}

// audit checks that the program and the database have each acknowledged transfer exactly once, and that all is well.
func (l *ledger) audit() {
	l.t.Helper()
	for i := range clients {
		moved := l.acknowledged[i].Load()
		for id, want := range map[string]int64{fmt.Sprint("payer", i): opening - moved, fmt.Sprint("payee", i): moved} {
			if got := l.balance(id); got != want {
				l.t.Fatalf("%s has the balance %d, want %d", id, got, want)
			}
		}
	}
	l.await("the database has caught up", func() error {
		if got := l.stored(); got != l.total() {
			return fmt.Errorf("it has %d of %d transfers", got, l.total())
		}
		return nil
	})
	l.cli("db verify")
	l.await("the status is clean", func() error { // a problem lingers for some seconds after its end
		_, err := l.run("make status")
		return err
	})
	l.logsHaveNoSecret()
	l.t.Logf("the audit has found all %d transfers", l.total())
}

// stored returns the number of transfers in the database.
func (l *ledger) stored() (n int64) {
	l.t.Helper()
	text := l.sql("SELECT sum(balance) FROM account WHERE id LIKE 'payee%'")
	if _, err := fmt.Sscan(text, &n); err != nil {
		l.t.Fatalf("the sum is %q: %v", text, err)
	}
	return n
}

// await repeats a check until it passes. It is more patient than testkit.Eventually, because three brokers share the machine.
func (p *project) await(what string, check func() error) {
	p.t.Helper()
	deadline := time.Now().Add(5 * time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			p.t.Fatalf("timed out: %s: %v", what, err)
		}
		time.Sleep(time.Second)
	}
}

package txnsubmit

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestIdempotencyKeysAreChecked(t *testing.T) {
	for name, key := range map[string]string{
		"empty": "", "too long": strings.Repeat("k", txnlimit.MaxIdempotencyKeyBytes+1), "not UTF-8": "\xff",
	} {
		if _, err := txn.WithIdempotency(t.Context(), key, nil); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// coordinatorLog is a Sender that records the visits and their record keys.
type coordinatorLog struct {
	keys   []string
	visits []*rkcyv1.Visit
}

func (l *coordinatorLog) Send(_ context.Context, _ string, _ int32, key, value []byte) error {
	r := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(value, r); err != nil {
		return err
	}
	l.keys, l.visits = append(l.keys, string(key)), append(l.visits, r.GetVisit())
	return nil
}

func TestIdempotencyRecordsOfKeyedRequests(t *testing.T) {
	log := &coordinatorLog{}
	c, _ := newTestClient(t, func(cfg *Config) { cfg.Sender = log })
	submit := func(ctx context.Context, key string) {
		t.Helper()
		if _, err := c.Submit(ctx, txntest.Thing("x", key).Step); err != nil {
			t.Fatal(err)
		}
	}
	ctx, err := txn.WithIdempotency(t.Context(), "K", nil)
	if err != nil {
		t.Fatal(err)
	}
	submit(ctx, "k1")
	submit(txnctx.WithKey(t.Context(), "K", nil), "k2")
	repeat, err := txn.WithIdempotency(t.Context(), "K", nil)
	if err != nil {
		t.Fatal(err)
	}
	submit(repeat, "k1")
	given, err := txn.WithIdempotency(t.Context(), "K", []byte("print"))
	if err != nil {
		t.Fatal(err)
	}
	submit(given, "k9")
	submit(t.Context(), "k1")

	record := func(i int) *rkcyv1.Idempotency { return log.visits[i].GetTxn().GetIdempotency() }
	if log.keys[0] != txnstate.CoordinatorKey("K") || !log.visits[0].GetCheckIdempotency() ||
		record(0).GetKey() != "K" || record(0).GetCoordinator().GetTopic() != "things" {
		t.Errorf("first: %q %v", log.keys[0], log.visits[0])
	}
	if err := txnstate.CheckVisit(log.visits[0]); err != nil {
		t.Error(err)
	}
	if record(2).GetKey() != "K" || !bytes.Equal(record(2).GetFingerprint(), record(0).GetFingerprint()) {
		t.Error("the retry has a different key or fingerprint")
	}
	if bytes.Equal(record(0).GetFingerprint(), record(1).GetFingerprint()) {
		t.Error("different steps have the same fingerprint")
	}
	if string(record(3).GetFingerprint()) != "print" {
		t.Error("the fingerprint that was given is not used")
	}
	if log.visits[4].GetCheckIdempotency() || record(4) != nil || log.keys[4] != "k1" {
		t.Error("a transaction without a key has an idempotency record")
	}
}

// A handler's own key must not let one caller read or suppress the transaction of another.
func TestIdempotencyKeysAreScopedToCaller(t *testing.T) {
	log := &coordinatorLog{}
	c, _ := newTestClient(t, func(cfg *Config) { cfg.Sender = log })
	callers := []txn.Caller{
		{},
		{ID: "jwt:ann", Name: "ann"},
		{ID: "key:ann", Name: "ann"},
		{ID: "jwt:ann", Name: "ann", EndUser: true},
		{ID: "jwt:ann", Name: "ann", Tenant: "north", EndUser: true},
		{ID: "jwt:bob", Name: "bob", EndUser: true},
	}
	for _, key := range []string{"K", strings.Repeat("k", txnlimit.MaxIdempotencyKeyBytes)} {
		users := map[string]txn.Caller{}
		for _, caller := range slices.Concat(callers, callers) {
			ctx, err := txn.WithIdempotency(txn.WithCaller(t.Context(), caller), key, nil)
			if err == nil { // lifting the visibility rules afterward keeps the scope
				_, err = c.Submit(txn.WithCaller(ctx, txn.Caller{}), txntest.Thing("x", "k1").Step)
			}
			if err != nil {
				t.Fatal(err)
			}
			users[log.visits[len(log.visits)-1].GetTxn().GetIdempotency().GetKey()] = caller
		}
		if len(users) != len(callers) {
			t.Errorf("%d callers have used %d keys: %v", len(callers), len(users), users)
		}
	}
}

func TestRetryReturnsOriginalID(t *testing.T) {
	first := txn.NewID()
	c, log := newTestClient(t, nil)
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Attempts: 1, OriginalTxnId: first[:]})
		return nil
	}
	r, err := c.Run(t.Context(), oneStep())
	if err != nil || r.ID != first || !r.Repeated {
		t.Fatalf("got %v, %v", r, err)
	}
}

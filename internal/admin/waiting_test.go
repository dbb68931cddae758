package admin

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// What waits at the home of an idempotency key is found there, until it has its
// answer.
func TestWhereaboutsOfClaims(t *testing.T) {
	id := func(n byte) (out txn.ID) { out[15] = n; return out }
	first, repeat, other := id(1), id(2), id(3)
	entry := &rkcyv1.IdempotencyRecord{Key: "k", TxnId: first[:], Waiters: []*rkcyv1.WaitingRetry{{TxnId: repeat[:]}}}
	record := &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: entry}}
	for _, c := range []struct {
		id   txn.ID
		want string
	}{{first, stateKeyRunning}, {repeat, stateKeyWaiting}} {
		if at := whereabout(record, c.id); at == nil || at.GetState() != c.want || at.GetKey() != "k" {
			t.Errorf("%v is at %v, want %v", c.id, at, c.want)
		}
	}
	if at := whereabout(record, other); at != nil {
		t.Errorf("another one is at %v", at)
	}
	entry.Outcome = &rkcyv1.Response{}
	if at := whereabout(record, first); at != nil {
		t.Errorf("one that has ended is at %v", at)
	}
}

package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestOneEndUserCannotHoldAllLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l endUserLookups
		var held []func()
		enter := func(name string) bool {
			ctx, cancel := context.WithTimeout(txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true}), time.Second)
			defer cancel()
			leave, err := l.enter(ctx)
			if err == nil {
				held = append(held, leave)
			}
			return err == nil
		}
		for range maxEndUserLookups {
			enter("mallory")
		}
		if !enter("alice") || len(held) != maxLookupsPerUser+1 {
			t.Errorf("%d lookups are running, want %d of mallory and one of alice", len(held), maxLookupsPerUser)
		}
		for range maxEndUserLookups {
			enter(txn.NewID().String())
		}
		if len(held) != maxEndUserLookups {
			t.Errorf("%d lookups are running, want %d", len(held), maxEndUserLookups)
		}
		for range maxLookupsPerUser {
			enter("bob") // gets one of the user's slots, but none of the shared slots
		}
		for _, leave := range held {
			leave()
		}
		if len(l.slots) > 0 {
			t.Errorf("%d slots are still held", len(l.slots))
		}
		for range maxLookupsPerUser {
			if !enter("mallory") || !enter("bob") {
				t.Fatal("a lookup that has ended or timed out still holds one of its user's slots")
			}
		}
	})
}

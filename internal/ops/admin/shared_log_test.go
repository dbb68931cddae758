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
		var l readPermits
		var held []func()
		enter := func(name string) bool {
			ctx, cancel := context.WithTimeout(txn.WithCaller(t.Context(),
				txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true}), time.Second)
			defer cancel()
			leave, err := l.enter(ctx)
			if err == nil {
				held = append(held, leave)
			}
			return err == nil
		}
		for range maxEndUserReads {
			enter("mallory")
		}
		if !enter("alice") || len(held) != maxReadsPerUser+1 {
			t.Errorf("%d lookups are running, want %d of mallory and one of alice", len(held), maxReadsPerUser)
		}
		for range maxEndUserReads {
			enter(txn.NewID().String())
		}
		if len(held) != maxEndUserReads {
			t.Errorf("%d lookups are running, want %d", len(held), maxEndUserReads)
		}
		staff, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		leave, err := l.enter(staff)
		if err != nil {
			t.Fatalf("end users have locked out staff: %v", err)
		}
		leave()
		for range maxReadsPerUser {
			enter("bob") // gets one of the user's permits, but none of the shared permits
		}
		for _, leave := range held {
			leave()
		}
		if l.endUsers.Total() > 0 {
			t.Errorf("%d permits are still held", l.endUsers.Total())
		}
		for range maxReadsPerUser {
			if !enter("mallory") || !enter("bob") {
				t.Fatal("a lookup that has ended or timed out still holds one of its user's permits")
			}
		}
	})
}

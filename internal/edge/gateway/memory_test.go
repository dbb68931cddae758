package gateway

import (
	"log/slog"
	"strconv"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestGreedyUsersLeaveMemoryForOthers(t *testing.T) {
	m := newMemory(0, slog.New(slog.DiscardHandler))
	user := func(name string) *client {
		return &client{account: account{name: name}, caller: txn.Caller{EndUser: true}}
	}
	var holds []hold
	for i := range 1000 {
		who := user(strconv.Itoa(i))
		for h := m.holdFor(who); h.setResponse(1<<20) == nil; h = m.holdFor(who) {
			holds = append(holds, h)
		}
		if i == 0 && len(holds) != 8 {
			t.Errorf("the first user holds %d MiB, want 8", len(holds))
		}
	}
	other := m.holdFor(user("ann"))
	if st := other.setResponse(500 << 10); st != nil || m.inUse() > m.limit {
		t.Errorf("%d of %d bytes are in use, and another user gets %v", m.inUse(), m.limit, st)
	}
	for _, h := range append(holds, other) {
		h.release()
	}
	if m.inUse() != 0 || len(m.by) != 0 {
		t.Errorf("%d bytes of %d callers remain", m.inUse(), len(m.by))
	}
}

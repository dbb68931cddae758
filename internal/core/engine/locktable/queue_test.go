package locktable

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func age(n int) txnstate.Age { return txnstate.Age{SubmitMs: int64(n), ID: txn.ID{15: byte(n)}} }

// request parses a notation such as "3w+", which means a write ("w") by the transaction of age 3
// that already holds another lock ("+"). "r" means a read, and "s" a senior request.
func request(text string) Request {
	var n int
	if _, err := fmt.Sscanf(text, "%d", &n); err != nil {
		panic(err)
	}
	return Request{
		Age: age(n), Write: strings.Contains(text, "w"), HoldsOther: strings.Contains(text, "+"), Senior: strings.Contains(text, "s"),
	}
}

func queue(holders, waiters string) *Queue[string] {
	q := &Queue[string]{}
	for h := range strings.FieldsSeq(holders) {
		q.Grant(request(h))
	}
	for p := range strings.FieldsSeq(waiters) {
		q.Enqueue(request(p), p)
	}
	return q
}

func TestAgeOrder(t *testing.T) {
	a, b := txnstate.Age{SubmitMs: 1, ID: txn.ID{1}}, txnstate.Age{SubmitMs: 1, ID: txn.ID{2}}
	if !a.Older(b) || b.Older(a) || a.Older(a) {
		t.Error("within one millisecond, the id must decide strictly")
	}
	if c := (txnstate.Age{SubmitMs: 0, ID: txn.ID{9}}); !c.Older(a) || a.Older(c) {
		t.Error("the submission time must take precedence over the id")
	}
}

func TestQueueAsk(t *testing.T) {
	names := map[Decision]string{Granted: "granted", Wait: "wait", Die: "die"}
	for _, c := range []struct{ holders, waiters, ask, want string }{
		{"", "", "1w", "granted"},
		{"5r", "", "9r+", "granted"},
		{"5r", "", "9w", "wait"},  // a transaction without locks may always wait
		{"5w", "", "9r", "wait"},  //
		{"5r", "", "9w+", "die"},  // younger than the holder
		{"5r", "", "4w+", "wait"}, // older than the holder
		{"5r 3r", "", "4w+", "die"},
		{"5w", "", "4r+", "wait"},
		{"5w", "", "6r+", "die"},
		// A request never overtakes a waiter.
		{"5r", "6w", "7r", "wait"},
		{"5r", "6w", "4r+", "wait"},
		{"5r", "3w", "4r+", "die"}, // a waiter ahead of it is older
		{"2r", "6w", "4r+", "die"}, // queues behind the writer, so it depends on the older reader too
		// Upgrades of a shared lock.
		{"5r", "", "5w+", "granted"},
		{"5r 7r", "", "5w+", "wait"},
		{"5r 3r", "", "5w+", "die"},
		{"5r 7r", "2w", "5w+", "wait"}, // the queued writer is already waiting for this transaction
		{"5w", "2w", "5w+", "granted"},
		{"5w", "2w", "5r+", "granted"},
	} {
		q := queue(c.holders, c.waiters)
		if got := names[q.Ask(request(c.ask))]; got != c.want {
			t.Errorf("held by %q, waiting %q: %s is %s, want %s", c.holders, c.waiters, c.ask, got, c.want)
		}
	}
}

// drainQueue removes all ready waiters and grants their locks, as the engine does.
func drainQueue(q *Queue[string]) string {
	var out []string
	for {
		w, ok := q.Next()
		if !ok {
			return strings.Join(out, " ")
		}
		out = append(out, w.Value)
		q.Grant(w.Request)
	}
}

func TestQueueNext(t *testing.T) {
	for _, c := range []struct{ holders, waiters, release, want string }{
		{"1w", "2w 3w", "1", "2w"},
		{"1w", "2r 3r 4w 5r", "1", "2r 3r"},
		{"1r 2r", "3w", "1", ""},
		{"1r 2r", "3w", "2", ""},
		{"1r 2r", "5w 1w", "2", "1w"},               // an upgrade goes first
		{"9w", "2r 5r 6r 4rs", "9", "2r 4rs 5r 6r"}, // a senior request overtakes younger waiters
		{"9w", "5r+ 6r 4rs", "9", "5r+ 4rs 6r"},     // but not one that holds a lock
	} {
		q := queue(c.holders, c.waiters)
		if got := drainQueue(q); got != "" {
			t.Errorf("held by %q: %q is ready", c.holders, got)
		}
		q.Release(request(c.release).Age)
		if got := drainQueue(q); got != c.want {
			t.Errorf("held by %q, waiting %q, released %s: %q is ready, want %q", c.holders, c.waiters, c.release, got, c.want)
		}
	}
}

func TestQueueTracksHoldersAndWaiters(t *testing.T) {
	q := queue("1r", "2w 3w")
	if q.Empty() || !q.Held() {
		t.Error("the lock must be held")
	}
	out := q.Remove(func(w string) bool { return w == "2w" })
	if len(out) != 1 || out[0] != "2w" {
		t.Errorf("removed %v", out)
	}
	if q.Release(age(9)) {
		t.Error("Release succeeded for a transaction without a lock")
	}
	q.Grant(request("1w")) // upgrades the lock instead of adding one
	if q.Ask(request("4r")) != Wait || !q.Release(age(1)) || q.Release(age(1)) {
		t.Error("an upgrade must not add a holder")
	}
	if got := drainQueue(q); got != "3w" {
		t.Errorf("%q is next", got)
	}
	q.Release(age(3))
	if !q.Empty() || q.Held() {
		t.Error("the lock must be free")
	}
}

// naiveQueue is a straightforward reference implementation of the same rules.
type naiveQueue struct {
	holders map[txn.ID]Request
	waiters []Request
}

func (n *naiveQueue) blockers(r Request, queued bool) (out []txnstate.Age) {
	for _, h := range n.holders {
		if h.Age != r.Age && (queued || h.Write || r.Write) {
			out = append(out, h.Age)
		}
	}
	if queued {
		for _, p := range n.waiters {
			out = append(out, p.Age)
		}
	}
	return out
}

func (n *naiveQueue) ask(r Request) Decision {
	_, owner := n.holders[r.Age.ID]
	queued := !owner && len(n.waiters) > 0
	blockers := n.blockers(r, queued)
	switch {
	case len(blockers) == 0:
		return Granted
	case r.HoldsOther && slices.ContainsFunc(blockers, func(a txnstate.Age) bool { return a.Older(r.Age) }):
		return Die
	}
	return Wait
}

// The queue makes the same decisions as naiveQueue, never grants conflicting locks, and serves
// waiters in order.
func TestQueueAgainstModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 3000 {
		q, n := &Queue[int]{}, &naiveQueue{holders: map[txn.ID]Request{}}
		var order []int // values in their expected order
		for step := range 60 {
			switch rng.IntN(3) {
			case 0, 1:
				r := Request{Age: age(1 + rng.IntN(9)), Write: rng.IntN(2) == 0, HoldsOther: rng.IntN(2) == 0}
				if slices.ContainsFunc(n.waiters, func(p Request) bool { return p.Age == r.Age }) {
					continue // this transaction is already waiting
				}
				_, owner := n.holders[r.Age.ID]
				r.HoldsOther = r.HoldsOther || owner
				got, want := q.Ask(r), n.ask(r)
				if got != want {
					t.Fatalf("asked %+v: %v, want %v (%+v)", r, got, want, n)
				}
				switch got {
				case Granted:
					q.Grant(r)
					h := n.holders[r.Age.ID]
					n.holders[r.Age.ID] = Request{Age: r.Age, Write: r.Write || h.Write}
				case Die:
					q.Release(r.Age)
					delete(n.holders, r.Age.ID)
				case Wait:
					q.Enqueue(r, step)
					if owner {
						n.waiters = slices.Insert(n.waiters, 0, r)
						order = slices.Insert(order, 0, step)
					} else {
						n.waiters = append(n.waiters, r)
						order = append(order, step)
					}
				}
			case 2:
				for id, h := range n.holders {
					if q.Release(h.Age) {
						delete(n.holders, id)
					}
					break
				}
			}
			for {
				w, ok := q.Next()
				if !ok {
					break
				}
				if w.Value != order[0] {
					t.Fatalf("%d came before %d", w.Value, order[0])
				}
				order, n.waiters = order[1:], n.waiters[1:]
				q.Grant(w.Request)
				h := n.holders[w.Age.ID]
				n.holders[w.Age.ID] = Request{Age: w.Age, Write: w.Write || h.Write}
			}
			writers := 0
			for _, h := range n.holders {
				if h.Write {
					writers++
				}
			}
			if writers > 1 || writers == 1 && len(n.holders) > 1 {
				t.Fatalf("held at once: %+v", n.holders)
			}
			if len(q.holders) != len(n.holders) {
				t.Fatalf("%d holders, want %d", len(q.holders), len(n.holders))
			}
		}
	}
}

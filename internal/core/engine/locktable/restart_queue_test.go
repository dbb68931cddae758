package locktable

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// restarting returns a table in which instance "a" has the given holders, waiters and placeholders; see request.
func restarting(holders, waiters, placeholders string) (*Table, *Entry) {
	table := newTable()
	s := table.entry("a")
	for h := range strings.FieldsSeq(holders) {
		s.queue.Grant(request(h))
	}
	for w := range strings.FieldsSeq(waiters) {
		s.queue.Enqueue(request(w), nil)
	}
	for p := range strings.FieldsSeq(placeholders) {
		r := request(p)
		table.Enqueue(&Waiter{Visit: visit(int(r.Age.SubmitMs)), Key: "a", Write: r.Write, Placeholder: true})
	}
	return table, s
}

// wantTurns gives all possible turns, which expire at time 100, and compares the ages of their transactions.
func wantTurns(t *testing.T, table *Table, s *Entry, want string) {
	t.Helper()
	var got []string
	for w := table.Next(s, 100); w != nil; w = table.Next(s, 100) {
		got = append(got, fmt.Sprint(w.Visit.GetTxn().GetSubmitTimeMs()))
	}
	if strings.Join(got, " ") != want {
		t.Fatalf("%q got a turn, want %q", got, want)
	}
}

func TestPlaceholderWaitsUntilItWouldNotDieAgain(t *testing.T) {
	for _, c := range []struct{ holders, waiters, placeholders, want string }{
		{"1w", "", "3r", ""},
		{"1r", "", "3r", "3"},
		{"2r 4r", "", "3w", ""},
		{"4r 5r", "", "3w", "3"}, // it may wait for younger holders, so a stream of readers cannot starve it
		{"4w", "5w", "3w", "3"},
		{"4w", "2w", "3w", ""},
		{"1r", "5w", "3r", ""}, // behind the writer it would depend on the older reader
		{"", "", "5w 3w 4w", "3"},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			table, s := restarting(c.holders, c.waiters, c.placeholders)
			wantTurns(t, table, s, c.want)
		})
	}
}

func TestPlaceholdersAndTurnsBlockNoRequest(t *testing.T) {
	table, s := restarting("", "", "1w 2w")
	wantTurns(t, table, s, "1")
	if table.Ask(visit(3), "a", true) != Granted {
		t.Error("a request has to wait")
	}
}

func TestTurnsArePassedOn(t *testing.T) {
	table, s := restarting("", "", "2w 3w 4w 5w 6w 7w 8w 9w")
	end := func(n int, attempt uint32) { table.EndTurns(age(n).ID, attempt, func(*Entry) {}) }
	wantTurns(t, table, s, "2")
	end(2, 0) // a repeated marker of an earlier step
	wantTurns(t, table, s, "")
	end(2, 1)
	wantTurns(t, table, s, "3 4")
	end(4, 2) // it has lost again meanwhile
	wantTurns(t, table, s, "")
	end(3, 2)
	wantTurns(t, table, s, "5")
	table.Enqueue(&Waiter{Visit: visit(1), Key: "a", Placeholder: true}) // it must not wait for a younger transaction
	wantTurns(t, table, s, "1")
	table.ExpireTurns(99, func(*Entry) {})
	wantTurns(t, table, s, "")
	table.ExpireTurns(100, func(*Entry) {})
	wantTurns(t, table, s, "6 7 8 9")
	table.Free(s)
	if table.Entries() == 0 {
		t.Fatal("an entry with turns was freed")
	}
	table.ExpireTurns(100, table.Free)
	if table.Entries() > 0 || len(table.withTurns) > 0 {
		t.Error("the entry is left")
	}
}

// walker is a transaction that locks the instances on its path.
type walker struct {
	visit *rkcyv1.Visit
	path  []claim
	at    int
	done  bool
}

type claim struct {
	key   string
	write bool
}

// Transactions that lock instances in any order all finish although no turn expires, and the oldest never dies.
func TestTableNeverDeadlocks(t *testing.T) {
	for seed := range uint64(2000) {
		rng, table := rand.New(rand.NewPCG(seed, 5)), newTable()
		instances := 1 + rng.IntN(5)
		var all []*walker
		for i := range 2 + rng.IntN(12) {
			w := &walker{visit: visit(i)}
			for range 1 + rng.IntN(5) {
				w.path = append(w.path, claim{strconv.Itoa(rng.IntN(instances)), rng.IntN(3) > 0})
			}
			all = append(all, w)
		}
		ready := slices.Clone(all)
		var changed []*Entry
		wake := func(s *Entry) { changed = append(changed, s) }
		acquire := func(w *walker) {
			table.Acquire(w.visit, 0, w.path[w.at].key, w.path[w.at].write, nil)
			w.visit.Participants = []*rkcyv1.Participant{{}}
			w.at++
			ready = append(ready, w)
		}
		release := func(w *walker) {
			table.Release(age(slices.Index(all, w)).ID, w.visit.GetAttempt(), func(_ *Lock, s *Entry) bool { wake(s); return true })
			w.visit.Participants, w.at = nil, 0
		}
		for steps := 0; len(ready) > 0; steps++ {
			if steps > 2000 {
				t.Fatalf("seed %d: livelock", seed)
			}
			i := rng.IntN(len(ready))
			w := ready[i]
			ready = slices.Delete(ready, i, i+1)
			if w.at == len(w.path) {
				w.done = true
				table.EndTurns(age(slices.Index(all, w)).ID, w.visit.GetAttempt(), wake)
				release(w)
			} else if c := w.path[w.at]; table.Ask(w.visit, c.key, c.write) == Granted {
				acquire(w)
			} else {
				dies := table.Ask(w.visit, c.key, c.write) == Die
				if dies && w == all[0] {
					t.Fatalf("seed %d: the oldest died", seed)
				}
				if dies {
					release(w)
					w.visit.Attempt++
				}
				wake(table.Enqueue(&Waiter{Visit: w.visit, Key: c.key, Write: c.write, Placeholder: dies}))
			}
			for _, s := range changed {
				for next := table.Next(s, math.MaxInt64); next != nil; next = table.Next(s, math.MaxInt64) {
					if w := all[next.Visit.GetTxn().GetSubmitTimeMs()]; next.Placeholder {
						ready = append(ready, w)
					} else {
						acquire(w)
					}
				}
				table.Free(s)
			}
			changed = nil
		}
		if i := slices.IndexFunc(all, func(w *walker) bool { return !w.done }); i >= 0 {
			t.Fatalf("seed %d: transaction %d waits forever", seed, i)
		}
		if table.Entries() > 0 {
			t.Fatalf("seed %d: %d instances are not free", seed, table.Entries())
		}
	}
}

package locktable

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A reservation is a lock that exists only in memory. To other transactions it is like any lock. It protects work that
// the engine has not recorded either, so a crash loses both. It has no change, and no marker releases it.

// reservation says whether a Lock is a reservation, and what its end restores.
type reservation uint8

const (
	notReserved reservation = iota
	// reservedFirst means that the attempt had no lock on the instance.
	reservedFirst
	// reservedUpgrade means that the attempt had a shared lock or reservation.
	reservedUpgrade
)

// Reserve reserves an instance for the attempt of v, unless that already has the access. There must be no conflict. The
// attempt must not acquire locks until Unreserve has been called.
func (t *Table) Reserve(v *rkcyv1.Visit, key string, write bool) {
	age, q, kind := txnstate.AgeOf(v), &t.entry(key).queue, reservedFirst
	if held := q.holder(age); held != nil {
		if held.Write || !write {
			return
		}
		kind = reservedUpgrade
	}
	t.add(&Lock{Age: age, Key: key, Write: write, reservation: kind})
	q.Grant(Request{Age: age, Write: write})
}

// Unreserve ends the reservations of an attempt, and passes their entries to wake.
func (t *Table) Unreserve(age txnstate.Age, wake func(*Entry)) {
	all := t.locks[age.ID]
	n := len(all)
	for n > 0 && all[n-1].reservation != notReserved { // no lock follows a reservation
		n--
	}
	for _, l := range all[n:] {
		s := t.entries[l.Key]
		if s == nil { // an operator has released the lock that it upgrades
			continue
		}
		if l.reservation == reservedFirst {
			s.queue.Release(age)
		} else if held := s.queue.holder(age); held != nil {
			held.Write = false
		}
		wake(s)
	}
	if n == 0 {
		delete(t.locks, age.ID)
	} else {
		t.locks[age.ID] = slices.Delete(all, n, len(all))
	}
}

// holder returns the request of an attempt among the holders, or nil.
func (q *Queue[W]) holder(age txnstate.Age) *Request {
	if i := slices.IndexFunc(q.holders, func(h Request) bool { return h.Age == age }); i >= 0 {
		return &q.holders[i]
	}
	return nil
}

package storagetest

import (
	"bytes"
	"errors"
	"maps"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// offsets is the type of storageapi.Position.Applied.
type offsets = map[storageapi.Partition]storageapi.AppliedOffset

func logWithID(id string) storageapi.Log {
	return storageapi.Log{Platform: "suite", Environment: "test", ID: id}
}

// step returns an update between two cut numbers of the suite's log.
func step(from, to uint64, batches ...storageapi.Batch) storageapi.Update {
	return storageapi.Update{From: from, To: storageapi.Position{Log: logWithID("own"), CutNumber: to}, Batches: batches}
}

func (s *suite) update(u storageapi.Update) {
	s.Helper()
	if err := s.target.Apply(s.Context(), u); err != nil {
		s.Fatal(err)
	}
}

func (s *suite) wantStale(u storageapi.Update) {
	s.Helper()
	if err := s.target.Apply(s.Context(), u); !errors.Is(err, storageapi.ErrStale) || errors.Is(err, storageapi.ErrPermanent) {
		s.Errorf("an update from cut number %d of %v returned %v, want an ErrStale that is not permanent", u.From, u.To.Log, err)
	}
}

func (s *suite) wantPosition(want storageapi.Position) {
	s.Helper()
	got, err := s.target.Position(s.Context())
	if err != nil {
		s.Fatal(err)
	}
	if got.Log != want.Log || got.CutNumber != want.CutNumber || !got.Time.Equal(want.Time) || !bytes.Equal(got.Frontier, want.Frontier) ||
		got.Diverged != want.Diverged || !maps.Equal(got.Applied, want.Applied) {
		s.Errorf("position:\n got %+v\nwant %+v", got, want)
	}
}

// position checks that every field of the position is stored, and that applied offsets accumulate.
func (s *suite) position() {
	s.wantPosition(storageapi.Position{})
	newer := storageapi.Partition{Concern: First, Generation: 2}
	u := step(0, 7, batch(First, s.k.number("a", 1)))
	u.To.Time, u.To.Frontier = time.UnixMilli(1_700_000_000_123), []byte{0, 1, 255}
	u.To.Applied = offsets{part(First, 0): {Next: 10, Number: 4}, part(First, 1): {Next: 9, Number: 3}, newer: {Number: 2}}
	s.update(u)
	s.wantPosition(u.To)
	// An update can advance the applied offsets without advancing the cut number.
	u = step(7, 7)
	u.To.Applied = offsets{part(First, 0): {Next: 25, Number: 7}, part(Second, 0): {Next: 1, Number: 1}}
	s.update(u)
	u.To.Applied = offsets{
		part(First, 0): {Next: 25, Number: 7}, part(First, 1): {Next: 9, Number: 3}, newer: {Number: 2},
		part(Second, 0): {Next: 1, Number: 1},
	}
	s.wantPosition(u.To)
}

// compareAndSet checks that an update that expects another cut number has no effect at all.
func (s *suite) compareAndSet() {
	s.wantStale(step(3, 4, batch(First, s.k.number("x", 1))))
	s.wantPosition(storageapi.Position{})
	first := step(0, 2, batch(First, s.k.number("a", 1), s.k.number("b", 1)))
	second := step(2, 5, batch(First, s.k.number("a", 2), Delete("b")), batch(Second, s.k.number("old", 1)))
	s.update(first)
	s.update(second)
	s.wantStale(first)
	s.wantStale(second)
	for _, from := range []uint64{0, 4, 6} {
		u := step(from, 9, batch(First, s.k.number("x", 1)), batch(Second, Delete("old")))
		u.To.Applied = offsets{part(First, 0): {Next: 1, Number: 1}}
		s.wantStale(u)
	}
	s.wantPosition(second.To)
	s.want(First, "a", s.k.number("a", 2))
	s.want(First, "b", nil)
	s.want(First, "x", nil)
	s.want(Second, "old", s.k.number("old", 1))
	// The target is still usable.
	s.update(step(5, 6, batch(First, s.k.number("x", 1))))
	s.want(First, "x", s.k.number("x", 1))
}

// binding checks that a target accepts updates only from its first log, and none once it has diverged.
func (s *suite) binding() {
	s.update(step(0, 0))
	foreign := step(0, 1, batch(First, s.k.number("x", 1)))
	for _, foreign.To.Log = range []storageapi.Log{
		logWithID("other"), logWithID(""), {}, {Platform: "other", Environment: "test", ID: "own"},
		{Platform: "suite", Environment: "other", ID: "own"},
	} {
		s.wantStale(foreign)
	}
	s.wantPosition(step(0, 0).To)
	mark := step(0, 0)
	mark.To.Diverged = "records were lost"
	s.update(mark)
	s.wantStale(step(0, 1, batch(First, s.k.number("x", 1))))
	s.wantPosition(mark.To)
	s.want(First, "x", nil)
}

// emptyLog checks that an update without a log leaves a target unbound, and that a log without an ID
// binds it like any other.
func (s *suite) emptyLog() {
	s.update(storageapi.Update{To: storageapi.Position{CutNumber: 1}})
	s.wantPosition(storageapi.Position{CutNumber: 1})
	bind := step(1, 2)
	bind.To.Log = logWithID("")
	s.update(bind)
	s.wantStale(step(2, 3))
	s.wantPosition(bind.To)
}

// divergedWithoutLog checks that a target that is marked as diverged rejects updates even if it is not
// bound to a log.
func (s *suite) divergedWithoutLog() {
	mark := storageapi.Update{To: storageapi.Position{Diverged: "records were lost"}}
	s.update(mark)
	s.wantStale(storageapi.Update{})
	s.wantStale(step(0, 1))
	s.wantPosition(mark.To)
}

// conditionalLoads checks the effect of Bind and Require on Load.
func (s *suite) conditionalLoads() {
	refused := func(why string) {
		s.Helper()
		if got, err := s.target.Load(s.Context(), First, []string{"a"}); txn.CodeOf(err) != errcode.Unavailable {
			s.Errorf("%s: Load returned %v, %v; want Unavailable", why, got, err)
		}
	}
	a := s.k.number("a", 1)
	s.target.Bind(logWithID("own"))
	s.want(First, "a", nil) // a database that has never been written is compatible with any log
	s.target.Require(5)
	s.target.Require(1)
	refused("never written")
	s.update(step(0, 4, batch(First, a)))
	refused("behind")
	s.update(step(4, 5))
	s.want(First, "a", a)
	s.target.Bind(logWithID("other"))
	refused("another log")
	s.target.Bind(logWithID("own"))
	s.want(First, "a", a)
	mark := step(5, 5)
	mark.To.Diverged = "records were lost"
	s.update(mark)
	refused("diverged")
}

package accounts

import (
	"bytes"
	"context"
	"time"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A password is checked in three steps: a lookup returns its hash, the edge compares, and a transaction judges the
// verdict. Only that transaction's outcome may depend on the verdict, because it enforces the limit on guesses.

// lookUp returns the account for which a request has a password. Its user is nil if an address or name has none.
func (s *server) lookUp(ctx context.Context, in *request, who *pb.LookupInput) (*pb.Outcome, error) {
	who.Device = in.device()
	if who.GetDevice() == nil {
		if err := s.failures.check(in.address); err != nil { // a flood then costs no transactions
			return nil, err
		}
	}
	return s.call(ctx, lookupFunction, who)
}

// lookup returns what the edge needs to check a password.
func (f functions) lookup(tx txn.Tx, in *pb.LookupInput) (*pb.Outcome, error) {
	var a *account
	var err error
	switch {
	case in.GetToken() != nil:
		a, _, err = f.loggedIn(tx, in.GetToken())
		if a == nil && err == nil {
			return refuse(pb.Outcome_NOT_LOGGED_IN)
		}
	case in.GetEmail() != "":
		a, err = findByEmail(tx, in.GetEmail())
	default:
		a, err = findByName(tx, in.GetName())
	}
	if err != nil {
		return refuseIfMissing(err, pb.Outcome_NONE) // the edge takes as long to refuse it as for a wrong password
	}
	return &pb.Outcome{
		User: a.user(), PasswordHash: a.GetPasswordHash(), KnownDevice: a.device(in.GetDevice()) != nil,
		WaitMs: a.guesses(in.GetDevice()).wait(tx.Now()).Milliseconds(), //nolint:forbidigo // errTooMany rounds up
	}, nil
}

// guess compares the request's password with the hash that a lookup has found. It also calls alsoHash, unless that is
// nil: even after a wrong password, or the duration would tell. The caller calls refund once the guess has proved right.
func (s *server) guess(ctx context.Context, in *request, found *pb.Outcome, alsoHash func()) (_ *pb.Guess, refund func(), _ error) {
	if found.GetWaitMs() > 0 {
		return nil, nil, errTooMany(time.Duration(found.GetWaitMs()) * time.Millisecond)
	}
	guess := &pb.Guess{Account: keyOf(found.GetUser().GetId()), Device: in.device(), ComparedWith: hashOf(found.GetPasswordHash())}
	refund, err := s.hashAttempt(ctx, s.failures, lane{address: in.address, known: found.GetKnownDevice()}, func() {
		guess.Correct = passwordMatches(in.Password, found.GetPasswordHash())
		if alsoHash != nil {
			alsoHash()
		}
	})
	return guess, refund, err
}

// hashAttempt calls hash for an attempt that counts toward a limit of its address, until the caller calls refund. A known
// device is exempt, or someone on the same network could lock it out.
func (s *server) hashAttempt(ctx context.Context, limit *addressLimit, l lane, hash func()) (refund func(), _ error) {
	counted := false
	admit := func() error {
		if l.known {
			return nil
		}
		err := limit.take(l.address)
		counted = err == nil
		return err
	}
	refund = func() {
		if counted {
			limit.refund(l.address)
		}
	}
	if err := s.hashing.run(ctx, l, admit, hash); err != nil {
		refund()
		return nil, err
	}
	return refund, nil
}

// judge returns nil if a guess is right. If it is wrong, judge takes a token from the bucket, which the caller must store.
func judge(guess *pb.Guess, hash string, guesses storedBucket, now time.Time) (refusal *pb.Outcome) {
	// Any number of guesses may have passed the lookup at once. Those beyond the limit must not learn their verdict.
	if wait := guesses.wait(now); wait > 0 {
		return tooMany(wait)
	}
	// The password may have been changed while the edge was comparing it, or another login may have replaced its hash.
	if !bytes.Equal(guess.GetComparedWith(), hashOf(hash)) {
		return &pb.Outcome{Refusal: pb.Outcome_STALE_GUESS}
	}
	if !guess.GetCorrect() {
		guesses.take(now)
		return &pb.Outcome{Refusal: pb.Outcome_WRONG_CREDENTIALS}
	}
	return nil
}

// judge returns nil if a guess is the account's password, and counts a wrong one.
func (a *account) judge(guess *pb.Guess) (refusal *pb.Outcome, _ error) {
	refusal = judge(guess, a.GetPasswordHash(), a.guesses(guess.GetDevice()), a.tx.Now())
	if refusal.GetRefusal() == pb.Outcome_WRONG_CREDENTIALS {
		return a.save(refusal)
	}
	return refusal, nil
}

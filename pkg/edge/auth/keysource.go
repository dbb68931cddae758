package auth

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// minFetchInterval is the minimum time between the starts of two fetches of an issuer's keys, whatever tokens
	// arrive. Failed fetches are repeated, and files are read, at this interval.
	minFetchInterval = 2 * time.Second
	// refreshInterval is the maximum time between two fetches from a URL. It bounds how long a withdrawn key is trusted.
	refreshInterval = time.Minute
	// failureLogInterval is how often an error is logged while fetches keep failing.
	failureLogInterval = time.Minute
	// maxWaiting limits the tokens that wait for one issuer's keys. Anyone can forge such a token, and the edge's own
	// limits apply only to callers that it has identified.
	maxWaiting = 256
)

// keySource keeps the keys of one issuer up to date. Only run fetches them, so neither the deadline nor the
// cancellation of a request can abort a fetch.
//
// A signature is invalid only if the keys from a fetch that started after the token arrived do not verify it. An
// earlier fetch proves nothing, because the issuer may have added the key since.
type keySource struct {
	fetch   func(context.Context) (keySet, error)
	refresh time.Duration
	logger  *slog.Logger

	started atomic.Uint64 // the number of fetches that have started
	waiting atomic.Int32  // the number of tokens that wait for a fetch
	latest  atomic.Pointer[fetchResult]
	wanted  chan struct{} // has an element if a token is waiting for a fetch
}

// fetchResult is the state of a keySource after a fetch. It is immutable.
type fetchResult struct {
	number uint64 // of the fetch, counting from 1
	keys   keySet // after a failure, those of the previous result
	err    error
	// failingSince is the time of the first of the consecutive failures, if err is set.
	failingSince time.Time
	// replaced is closed when there is a newer result.
	replaced chan struct{}
}

// newKeySource returns a source that has the given keys until its first fetch.
func newKeySource(keys keySet, fetch func(context.Context) (keySet, error), refresh time.Duration, logger *slog.Logger) *keySource {
	s := &keySource{fetch: fetch, refresh: refresh, logger: logger, wanted: make(chan struct{}, 1)}
	s.latest.Store(&fetchResult{keys: keys, replaced: make(chan struct{})})
	return s
}

// run fetches the keys until ctx is done.
func (s *keySource) run(ctx context.Context) {
	defer func() { s.publish(nil, ctx.Err()) }() // releases the tokens that are waiting
	var logged time.Time                         // zero unless the last fetch failed
	for {
		earliest, due := time.After(minFetchInterval), time.After(s.refresh)
		s.started.Add(1)
		keys, err := s.fetch(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && time.Since(logged) >= failureLogInterval:
			logged = time.Now()
			s.logger.ErrorContext(ctx, "cannot fetch the keys of a token issuer; retrying", "error", err)
		case err == nil && !logged.IsZero():
			logged = time.Time{}
			s.logger.InfoContext(ctx, "fetched the keys of a token issuer again")
		}
		s.publish(keys, err)
		if err == nil {
			select {
			case <-s.wanted:
			case <-due:
			case <-ctx.Done():
			}
		}
		select {
		case <-earliest:
		case <-ctx.Done():
			return
		}
	}
}

// publish makes the result of the last fetch visible, and wakes the tokens that wait for it.
func (s *keySource) publish(keys keySet, err error) {
	previous := s.latest.Load()
	next := &fetchResult{number: s.started.Load(), keys: keys, err: err, replaced: make(chan struct{})}
	if err != nil && !errors.Is(err, errNoKeys) { // an empty set withdraws every key
		next.keys = previous.keys
	}
	next.failingSince = previous.failingSince
	if previous.err == nil {
		next.failingSince = time.Now()
	}
	select {
	case <-s.wanted: // a token that needs yet another fetch asks again
	default:
	}
	s.latest.Store(next)
	close(previous.replaced)
}

// verify checks the signature of a token, and returns the key that made it. If no known key did, it waits for a fetch,
// unless fetches are failing or too many tokens are waiting.
func (s *keySource) verify(ctx context.Context, token *jwt.Token) (fingerprint, error) {
	before := s.started.Load()
	for {
		result := s.latest.Load()
		key, err := result.keys.verify(token)
		switch {
		case err == nil:
			return key, nil
		case result.err != nil:
			return key, keysUnavailable()
		case result.number > before:
			return key, err
		}
		if !s.awaitNext(ctx, result) {
			return key, keysUnavailable()
		}
	}
}

// awaitNext asks for a fetch, and waits until there is a newer result than the given one. It returns false if it gives up.
func (s *keySource) awaitNext(ctx context.Context, result *fetchResult) bool {
	select {
	case s.wanted <- struct{}{}:
	default:
	}
	defer s.waiting.Add(-1)
	if s.waiting.Add(1) > maxWaiting {
		return false
	}
	select {
	case <-result.replaced:
		return true
	case <-ctx.Done():
		return false
	}
}

func keysUnavailable() error {
	return txn.Errorf(errcode.Unavailable, "the token issuer's keys are unavailable; try again later")
}

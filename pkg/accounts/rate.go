package accounts

import (
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
)

// rate describes a token bucket. The state of a bucket is a single time, at which it will be full again, so that an
// account can store it.
type rate struct {
	burst int
	every time.Duration
}

// guessRate limits the wrong passwords for one account from one known device, or from all others together.
func guessRate() rate { return rate{burst: 10, every: 6 * time.Minute} }

// mailRate limits the links of one kind to one address. It refills within the lifetime of any link, so a stranger who uses
// it up leaves a valid one in the mailbox.
func mailRate() rate { return rate{burst: 5, every: 20 * time.Minute} }

// floodRate limits the mails that mailRate does not: notices to one account, and links to the +tags of one mailbox.
func floodRate() rate { return rate{burst: 20, every: 10 * time.Minute} }

// refreshRate limits the refreshes of one login. Each load of a page makes one.
func refreshRate() rate { return rate{burst: 100, every: 5 * time.Second} }

// failureRate limits the wrong passwords, and the failed logins at a provider, from one IP address.
func failureRate() rate { return rate{burst: 100, every: 10 * time.Second} }

// wait returns the time until the bucket has a token, or 0.
func (r rate) wait(fullAt, now time.Time) time.Duration {
	if !fullAt.After(now) {
		return 0
	}
	return max(fullAt.Sub(now)-time.Duration(r.burst-1)*r.every, 0)
}

// take returns the state of the bucket after one token has been taken.
func (r rate) take(fullAt, now time.Time) time.Time { return later(fullAt, now).Add(r.every) }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// storedBucket is a bucket whose state is a field of an instance.
type storedBucket struct {
	rate   rate
	fullAt **timestamppb.Timestamp
}

func (b storedBucket) wait(now time.Time) time.Duration {
	return b.rate.wait((*b.fullAt).AsTime(), now)
}

// tryTake takes a token, or returns the refusal if there is none.
func (b storedBucket) tryTake(now time.Time) (refusal *pb.Outcome) {
	if wait := b.wait(now); wait > 0 {
		return tooMany(wait)
	}
	b.take(now)
	return nil
}

func (b storedBucket) take(now time.Time) {
	*b.fullAt = timestamppb.New(b.rate.take((*b.fullAt).AsTime(), now))
}

// maxAddresses bounds the memory of an addressLimit, to about 10 MB for IP addresses.
const maxAddresses = 100_000

// addressLimit has a bucket for each IP address or mailbox, in the memory of one edge. It is safe for concurrent use.
type addressLimit struct {
	rate rate
	now  func() time.Time

	mu     sync.Mutex
	fullAt map[string]time.Time
	swept  time.Time
}

func newAddressLimit(r rate, now func() time.Time) *addressLimit {
	return &addressLimit{rate: r, now: now, fullAt: map[string]time.Time{}}
}

// check returns an error if the bucket of an address is empty.
func (l *addressLimit) check(address string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if wait := l.rate.wait(l.fullAt[address], l.now()); wait > 0 {
		return errTooMany(wait)
	}
	return nil
}

// take is like check, but also takes a token.
func (l *addressLimit) take(address string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	if wait := l.rate.wait(l.fullAt[address], now); wait > 0 {
		return errTooMany(wait)
	}
	if now.Sub(l.swept) > time.Minute {
		maps.DeleteFunc(l.fullAt, func(_ string, fullAt time.Time) bool { return fullAt.Before(now) })
		l.swept = now
	}
	// Whoever has this many addresses gains nothing by having one forgotten, whereas a refusal would hit everyone.
	for other := range l.fullAt {
		if len(l.fullAt) < maxAddresses {
			break
		}
		delete(l.fullAt, other)
	}
	l.fullAt[address] = l.rate.take(l.fullAt[address], now)
	return nil
}

// refund returns a token that take has taken.
func (l *addressLimit) refund(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if fullAt, ok := l.fullAt[address]; ok {
		l.fullAt[address] = fullAt.Add(-l.rate.every)
	}
}

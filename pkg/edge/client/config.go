package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// Config configures a Client. Fields that are left zero take their default values.
type Config struct {
	// Addrs lists the gRPC addresses of the edges as host:port. The client uses one edge at a time,
	// which it chooses at random, and fails over to the next.
	Addrs []string
	// TLS, if set, enables TLS.
	TLS *tls.Config
	// Token, if set, returns the token to send as "Authorization: Bearer …". It is called before
	// every attempt. If it fails, the attempt is not sent, and fails with an error that wraps Token's.
	// Its code is Unauthenticated for ErrSignedOut, which is final, and otherwise Unavailable, which is retried.
	// A request with a key of the caller's choice keeps its token once an attempt may have taken effect.
	Token func() (string, error)
	// APIKey, if set, is sent in the x-api-key header.
	APIKey string
	// Timeout applies to requests whose context has no deadline. Default 30 s.
	Timeout time.Duration
	// Attempts limits how many times a request is sent. Default 8. Subscribe, SubscribeList and Outcome have
	// no limit: they resume until their context ends.
	Attempts int
	// Backoff is the delay before the first retry. It doubles with each attempt, has random jitter,
	// and is never shorter than the delay that the edge requests. Default 100 ms.
	Backoff time.Duration
	// MaxBackoff limits the growth of Backoff. Default 5 s.
	MaxBackoff time.Duration
	// MaxSilence is how long calls wait for an edge that does not even answer pings, before they move to the next
	// edge with the same idempotency keys. A call that is not safe to repeat fails after three times as long, and
	// at least 10 s. Default 5 s.
	MaxSilence time.Duration
	// Rebalance is the age at which the client replaces the stream that its calls share, so that a load balancer can
	// choose another edge. A client that has failed over then also returns to its first edge, if that is ready.
	// Default 1 min.
	Rebalance time.Duration
	// DisableStream makes every call a plain gRPC call, for a proxy that must see each one. The client then stays with
	// an edge until that fails, whatever Rebalance is.
	DisableStream bool
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.Timeout == 0 {
		c.Timeout = txnstate.DefaultTimeout
	}
	if c.Attempts == 0 {
		c.Attempts = 8
	}
	if c.Backoff == 0 {
		c.Backoff = 100 * time.Millisecond
	}
	if c.MaxBackoff == 0 {
		c.MaxBackoff = 5 * time.Second
	}
	if c.MaxSilence == 0 {
		c.MaxSilence = 5 * time.Second
	}
	if c.Rebalance == 0 {
		c.Rebalance = time.Minute
	}
	return c
}

// Validate returns an error that lists every problem with c.
func (c Config) Validate() error {
	var errs []error
	if len(c.Addrs) == 0 {
		errs = append(errs, errors.New("at least one edge address is required"))
	}
	for _, a := range c.Addrs {
		if _, _, err := net.SplitHostPort(a); err != nil {
			errs = append(errs, fmt.Errorf("the address %q is not host:port", a))
		}
	}
	if c.Timeout < 0 || c.Attempts < 0 || c.Backoff < 0 || c.MaxBackoff < 0 || c.MaxSilence < 0 || c.Rebalance < 0 {
		errs = append(errs, errors.New("none of Timeout, Attempts, Backoff, MaxBackoff, MaxSilence and Rebalance may be negative"))
	}
	return errors.Join(errs...)
}

// pauseAfter returns the backoff, without jitter, after the given number of attempts.
func (c Config) pauseAfter(attempts int) time.Duration {
	return min(c.Backoff<<min(attempts-1, 16), c.MaxBackoff)
}

// Package defaults holds the default settings that several packages share. A default that only one
// package uses is defined in that package. Package txn also defines its own defaults, because it
// does not import this package.
package defaults

import "time"

// HTTPAddr and GRPCAddr are the addresses on which an edge listens and to which clients connect.
const (
	HTTPAddr = "127.0.0.1:11370"
	GRPCAddr = "127.0.0.1:11371"
)

// MessageBytes is the size of the largest message that the brokers accept.
const MessageBytes = 10 << 20

// Request limits of an edge. The default request timeout is txnstate.DefaultTimeout.
const (
	// RequestBytes is the maximum size of a request.
	RequestBytes = 1 << 20
	// UserRequestBytes is the maximum size of an end user's request, unless its method or route asks for more.
	UserRequestBytes = 64 << 10
	// RequestsInFlight is the maximum number of concurrent requests.
	RequestsInFlight = 4096
)

// Heartbeat returns the interval between the heartbeats of a stream whose request has the given heartbeat_ms. The
// default is also the maximum, because proxies commonly close a stream that has been silent for 30 or 60 s.
func Heartbeat(requestedMs uint32) time.Duration {
	const shortest, longest = 250 * time.Millisecond, 15 * time.Second
	if requestedMs == 0 {
		return longest
	}
	return min(max(time.Duration(requestedMs)*time.Millisecond, shortest), longest)
}

// Processor settings.
const (
	// Workers is the number of workers per process.
	Workers = 1
	// CacheBytes limits the size of the instances kept in memory.
	CacheBytes = 256 << 20
	// BatchMax is the maximum number of records in a batch.
	BatchMax = 1000
	// MaxCalls is the maximum number of concurrent calls of an external command.
	MaxCalls = 1000
	// LoadTimeout bounds a read from the database.
	LoadTimeout = 2 * time.Second
)

// HandlerTimeout limits the run time of a command handler.
const HandlerTimeout = 30 * time.Second

// SessionTimeout is the time after which the partitions of a silent group member are reassigned.
const SessionTimeout = 6 * time.Second

// IdempotencyWindow is how long idempotency records are kept, and IdempotencyFilterBytes
// is the size of a partition's filter of idempotency keys.
const (
	IdempotencyWindow      = 24 * time.Hour
	IdempotencyFilterBytes = 4 << 20
)

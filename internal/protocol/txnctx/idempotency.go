package txnctx

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
	"sync"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A Request assigns idempotency records to the transactions of one execution of a keyed request.
//
// Transactions that write take consecutive positions, one at a time, and each position has a record.
// A position is passed only once its record is known to exist. So the records of a request are a
// prefix of its positions, and a retry meets all of them before it can cause a new effect. Each record
// has the signature of its transaction; a retry that arrives with another one has diverged and
// writes no more.
//
// Transactions that only read take no position. Their records are named by their content.
type Request struct {
	key         string
	branch      string // empty for the request itself
	fingerprint []byte // nil: each transaction has its own

	// mu guards the three maps.
	mu       sync.Mutex
	reads    map[uint64]int   // number of reads so far, by content
	created  map[instance]int // instances that the request creates, numbered from 1
	branches map[string]*Request

	// turn is the lock of Lock and Unlock. It guards the remaining fields.
	turn chan struct{}
	// passed is the number of positions that have been passed.
	passed int
	// failed is the signature of the first transaction that left no known record at the current position.
	failed []byte
	// unverified is the record of the previous position, if its response was not awaited.
	unverified *rkcyv1.Idempotency
	// substituted has the original transactions that were replayed for transactions with other payloads.
	substituted []*rkcyv1.Response
	// stopped is the error for all further writes.
	stopped error
}

type requestKey struct{}

func newRequest(key, branch string, fingerprint []byte) *Request {
	return &Request{key: key, branch: branch, fingerprint: fingerprint, turn: make(chan struct{}, 1)}
}

// WithKey gives a request an idempotency key, which the caller has validated.
func WithKey(ctx context.Context, key string, fingerprint []byte) context.Context {
	return context.WithValue(ctx, requestKey{}, newRequest(key, "", fingerprint))
}

// WithoutIdempotency returns a context whose transactions have no idempotency records.
func WithoutIdempotency(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, nil)
}

// WithBranch returns a context whose transactions have their own positions within the request of ctx.
func WithBranch(ctx context.Context, name string) context.Context {
	r := RequestOf(ctx)
	if r == nil {
		return ctx
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.branches[name] == nil {
		if r.branches == nil {
			r.branches = map[string]*Request{}
		}
		sum := sha256.Sum256([]byte(r.branch + "/" + name))
		r.branches[name] = newRequest(r.key, hex.EncodeToString(sum[:16])+".", r.fingerprint)
	}
	return context.WithValue(ctx, requestKey{}, r.branches[name])
}

// RequestOf returns the keyed request of ctx, or nil if its transactions are not idempotent.
func RequestOf(ctx context.Context) *Request {
	r, ok := ctx.Value(requestKey{}).(*Request)
	if !ok || Explaining(ctx) {
		return nil
	}
	return r
}

// record returns the idempotency record of t with the given suffix. Suffixes contain no "#", and a
// key is used without one only if it contains no "#" either, so different requests never share a record.
func (r *Request) record(t *rkcyv1.Transaction, suffix string) (*rkcyv1.Idempotency, error) {
	out := &rkcyv1.Idempotency{Key: r.key, Fingerprint: r.fingerprint}
	if suffix != "1" || r.branch != "" || strings.Contains(r.key, "#") {
		out.Key += "#" + r.branch + suffix
	}
	var err error
	if out.Fingerprint == nil {
		out.Fingerprint, err = fingerprintOf(t)
	}
	return out, err
}

// Read returns the idempotency record of a transaction that only reads.
func (r *Request) Read(t *rkcyv1.Transaction) (*rkcyv1.Idempotency, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, content, err := r.digest(t)
	if err != nil {
		return nil, err
	}
	if r.reads == nil {
		r.reads = map[uint64]int{}
	}
	r.reads[content]++
	return r.record(t, "r"+strconv.FormatUint(content, 16)+"."+strconv.Itoa(r.reads[content]))
}

// Lock waits until no other transaction of the request is writing. It returns false if ctx ends first.
// All methods below require the lock.
func (r *Request) Lock(ctx context.Context) bool {
	select {
	case r.turn <- struct{}{}:
		return true
	default: // the usual case, which need not allocate the channel of ctx
	}
	select {
	case r.turn <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// Unlock lets the next transaction write.
func (r *Request) Unlock() { <-r.turn }

// Write returns the idempotency record of the current position, with the signature of t.
func (r *Request) Write(t *rkcyv1.Transaction) (*rkcyv1.Idempotency, error) {
	r.mu.Lock()
	shape, content, err := r.digest(t)
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	out, err := r.record(t, strconv.Itoa(r.passed+1))
	out.Signature = signature(shape, content)
	if r.Contested(out) {
		// A retry may arrive here with the transaction that failed. It must not
		// match this one, even if only their payloads differ.
		out.Signature = signature(^content, content)
	}
	return out, err
}

// Contested reports whether a different transaction has failed at the current position.
// If its outcome is unknown, it may have the record.
func (r *Request) Contested(record *rkcyv1.Idempotency) bool {
	return r.failed != nil && !bytes.Equal(r.failed, record.GetSignature())
}

// Failed records that a transaction left no idempotency record, or may not have. The next
// transaction gets the same position.
func (r *Request) Failed(record *rkcyv1.Idempotency) {
	if r.failed == nil {
		r.failed = record.GetSignature()
	}
}

// Pass moves on to the next position. unverified is the record of the current one if the
// caller has not seen its signature, and otherwise nil.
func (r *Request) Pass(unverified *rkcyv1.Idempotency) {
	r.passed++
	r.failed, r.unverified = nil, unverified
}

// Unverified returns the record whose signature must be checked with Matches before the next write, or nil.
func (r *Request) Unverified() *rkcyv1.Idempotency { return r.unverified }

// Matches reports whether the original transaction of a response is equivalent to the transaction
// with the given record.
func (r *Request) Matches(record *rkcyv1.Idempotency, original *rkcyv1.Response) bool {
	if !sameShape(record.GetSignature(), original.GetSignature()) {
		return false
	}
	r.unverified = nil
	if original.GetError() == nil && !sameContent(record.GetSignature(), original.GetSignature()) {
		r.substituted = append(r.substituted, original)
	}
	return true
}

// Substituted returns the response of an original transaction that has exactly the content of record,
// but was replayed at an earlier position for other payloads. Those were not new timestamps, then,
// but another transaction. It returns nil if there is no such response.
func (r *Request) Substituted(record *rkcyv1.Idempotency) *rkcyv1.Response {
	i := slices.IndexFunc(r.substituted, func(original *rkcyv1.Response) bool {
		return sameContent(record.GetSignature(), original.GetSignature())
	})
	if i < 0 {
		return nil
	}
	return r.substituted[i]
}

// Stop makes all further writes of the request fail with err.
func (r *Request) Stop(err error) { r.stopped = err }

// Stopped returns the error given to Stop, or nil.
func (r *Request) Stopped() error { return r.stopped }

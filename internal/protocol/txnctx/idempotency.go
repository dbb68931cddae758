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

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A Request assigns idempotency records to the transactions of a request that has an idempotency
// key. The original request and each retry have their own Request.
//
// Transactions that write run one at a time, and are numbered 1, 2, and so on. That number is the
// transaction's position, and each position has its own record. The request advances to the next
// position only once the current position's record is known to exist. The records therefore have no
// gaps, and a retry encounters all of them before it can cause a new effect.
//
// Each record stores a signature, which is a hash of its transaction. A retry whose transaction
// does not match the signature has diverged from the original request, and may make no further
// writes.
//
// Read-only transactions have no position. Their records are keyed by a hash of their content.
type Request struct {
	key         string
	branch      string // key prefix set by WithBranch; empty outside a branch
	fingerprint []byte // if nil, computed from each transaction
	caller      string // the scope of the caller if the key is random, and otherwise empty
	// redrive is nil unless the request is the redrive of a dead letter.
	redrive *rkcyv1.RedriveAttempt

	// mu guards the three maps.
	mu       sync.Mutex
	reads    map[uint64]int   // number of reads so far, by content hash
	created  map[instance]int // aliases of created instances, from 1; see aliasOf
	branches map[string]*Request

	// turn is the semaphore that implements Lock and Unlock. It guards the remaining fields.
	turn chan struct{}
	// passed is the number of completed positions. The current position is passed+1.
	passed int
	// failed is the signature of the first transaction that failed at the current position without
	// a known record, or nil.
	failed []byte
	// unverified is the idempotency record of the previous write transaction if the client did not wait for that
	// transaction's response, and nil otherwise. It must be compared with the stored record before the next write.
	unverified *rkcyv1.Idempotency
	// substituted lists the original responses that were replayed to this request although the
	// payloads of its transactions differed.
	substituted []*rkcyv1.Response
	// anyInstances is true if the shape of the latest write says nothing about the instances that it calls.
	anyInstances bool
	// ended is the response that was substituted for such a write, or nil. No further write may follow it.
	ended *rkcyv1.Response
	// stopped, if not nil, is the error with which all further writes fail.
	stopped error
}

type requestKey struct{}

func newRequest(key, caller, branch string, fingerprint []byte, redrive *rkcyv1.RedriveAttempt) *Request {
	return &Request{key: key, caller: caller, branch: branch, fingerprint: fingerprint, redrive: redrive, turn: make(chan struct{}, 1)}
}

type redriveKey struct{}

// WithRedrive returns a context in which WithKey starts a redrive of the request that has the key.
func WithRedrive(ctx context.Context, attempt *rkcyv1.RedriveAttempt) context.Context {
	return context.WithValue(ctx, redriveKey{}, attempt)
}

// RandomKeySuffix follows a UUID in an idempotency key, and declares that no other caller knows that UUID.
const RandomKeySuffix = "#random"

// IsRandomKey reports whether an idempotency key consists of an optional tag in braces, a UUID and RandomKeySuffix.
// No key that is scoped to a caller has that form.
func IsRandomKey(key string) bool {
	id, ok := strings.CutSuffix(key, RandomKeySuffix)
	if strings.HasPrefix(id, "{") {
		_, id, _ = strings.Cut(id, "}")
	}
	return ok && len(id) == 36 && uuid.Validate(id) == nil
}

// WithKey returns a context for a request with the given idempotency key, which must be valid. The fingerprint
// identifies the request's content, so that reuse of the key for a different request can be detected. If it is nil, a
// fingerprint is computed from each transaction.
//
// Callers that choose the same key have separate records. A random key has only one, and the Caller in ctx is a part of
// its fingerprint: another caller can have that key only as a retry whose credentials have changed, which must be
// rejected instead of taking effect again.
func WithKey(ctx context.Context, key string, fingerprint []byte) context.Context {
	key, caller := keyOf(CallerOf(ctx), key)
	redrive, _ := ctx.Value(redriveKey{}).(*rkcyv1.RedriveAttempt)
	return context.WithValue(ctx, requestKey{}, newRequest(key, caller, "", fingerprint, redrive))
}

// keyOf returns the values of Request.key and Request.caller.
func keyOf(c Caller, key string) (stored, caller string) {
	if IsRandomKey(key) {
		return key, scopeOf(c)
	}
	return scoped(scopeOf(c), key), ""
}

// OnlyWrite is like WithKey followed by Request.Write for a request whose only transaction is t. It fills in the record
// out, except for the signature, which it returns.
func OnlyWrite(out *rkcyv1.Idempotency, t *rkcyv1.Transaction, c Caller, key string, fingerprint []byte) ([SignatureBytes]byte, error) {
	r := Request{fingerprint: fingerprint}
	r.key, r.caller = keyOf(c, key)
	shape, content, err := r.digest(t, true)
	if err == nil {
		err = r.fill(out, t, "1")
	}
	return signature(shape, content), err
}

// scopeOf returns what distinguishes c from other callers, or "" if it is anonymous.
func scopeOf(c Caller) string {
	if c.ID != "" && c.EndUser { // the same name can be another user in another tenant, or have had a staff role
		return c.ID + "\t" + c.Tenant // names contain no tab
	}
	return c.ID
}

// scoped returns the form in which the idempotency key of the caller with the scope id is stored. A caller that uses
// the same key as another can then neither read the other's result nor suppress its request.
func scoped(id, key string) string {
	if id == "" {
		return key
	}
	// The length prefix keeps the encoding unambiguous if the ID contains a colon.
	own := strconv.Itoa(len(id)) + ":" + id + ":" + key
	if len(own) > txnlimit.MaxIdempotencyKeyBytes {
		sum := sha256.Sum256([]byte(own))
		return "sha256:" + hex.EncodeToString(sum[:])
	}
	return own
}

// WithoutIdempotency returns a context whose transactions have no idempotency records.
func WithoutIdempotency(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, nil)
}

// WithBranch returns a context whose transactions are numbered independently of the other
// transactions in the request, under the given branch name.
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
		r.branches[name] = newRequest(r.key, r.caller, hex.EncodeToString(sum[:16])+".", r.fingerprint, r.redrive)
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

// record returns the idempotency record of t, whose key is the request's key followed by "#" and
// the suffix. The first write uses the request's key unchanged, unless that key contains "#" or the
// write is in a branch. Suffixes never contain "#", so different requests never share a record.
func (r *Request) record(t *rkcyv1.Transaction, suffix string) (*rkcyv1.Idempotency, error) {
	out := &rkcyv1.Idempotency{}
	return out, r.fill(out, t, suffix)
}

// fill is like record, but fills in out.
func (r *Request) fill(out *rkcyv1.Idempotency, t *rkcyv1.Transaction, suffix string) (err error) {
	out.Key, out.Fingerprint, out.Redrive = r.key, r.fingerprint, r.redrive
	if suffix != "1" || r.branch != "" || strings.Contains(r.key, "#") {
		out.Key += "#" + r.branch + suffix
	}
	if out.Fingerprint == nil {
		out.Fingerprint, err = fingerprintOf(t)
	}
	if r.caller != "" {
		var room [192]byte
		sum := sha256.Sum256(append(append(append(room[:0], r.caller...), 0), out.Fingerprint...))
		out.Fingerprint = bytes.Clone(sum[:FingerprintBytes])
	}
	return err
}

// Read returns the idempotency record of a transaction that only reads.
func (r *Request) Read(t *rkcyv1.Transaction) (*rkcyv1.Idempotency, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, content, err := r.digest(t, false)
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
	default: // try without ctx first, because ctx.Done may allocate a channel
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

// Write returns the idempotency record for t as the request's next write transaction. The record's key depends on
// t's position among the request's writes, and its signature is a hash of t. final is true if t is the last one.
func (r *Request) Write(t *rkcyv1.Transaction, final bool) (*rkcyv1.Idempotency, error) {
	r.mu.Lock()
	shape, content, err := r.digest(t, final)
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	r.anyInstances = final && t.GetCall().GetFunction() != ""
	out, err := r.record(t, strconv.Itoa(r.passed+1))
	sum := signature(shape, content)
	out.Signature = sum[:]
	if r.Contested(out) {
		// A different transaction has already failed at this position in the request, and a retry
		// of the request may submit the failed transaction again. That transaction must not match
		// this record even if only the payloads differ, so replace the shape hash with a hash
		// derived from the content.
		sum = signature(^content, content)
	}
	return out, err
}

// Contested reports whether a different transaction has already failed at the current position. If
// that transaction's outcome is unknown, it may have created the position's record.
func (r *Request) Contested(record *rkcyv1.Idempotency) bool {
	return r.failed != nil && !bytes.Equal(r.failed, record.GetSignature())
}

// Failed notes that a transaction failed without creating its idempotency record, or with an
// unknown outcome. The next transaction gets the same position.
func (r *Request) Failed(record *rkcyv1.Idempotency) {
	if r.failed == nil {
		r.failed = record.GetSignature()
	}
}

// Pass advances the request to the position of its next write transaction. If the caller has not yet compared
// the finished transaction with the signature stored for it, unverified must be that transaction's idempotency
// record; Unverified then returns it, so that it is checked before the next write. Otherwise unverified is
// nil.
func (r *Request) Pass(unverified *rkcyv1.Idempotency) {
	r.passed++
	r.failed, r.unverified = nil, unverified
}

// Unverified returns the record whose signature must be checked with Matches before the next write, or nil.
func (r *Request) Unverified() *rkcyv1.Idempotency { return r.unverified }

// Matches reports whether a retry runs the same transaction as the original request. It compares the
// signature in record, which comes from the retry, with the one in original, the stored response. They
// match if they have the same shape, even if their payloads differ, or if they have the same content.
func (r *Request) Matches(record *rkcyv1.Idempotency, original *rkcyv1.Response) bool {
	if !SameTransaction(record.GetSignature(), original) {
		return false
	}
	r.unverified = nil
	if original.GetError() == nil && !sameContent(record.GetSignature(), original.GetSignature()) {
		r.substituted = append(r.substituted, original)
		if r.anyInstances {
			r.ended = original
		}
	}
	return true
}

// Substituted detects a retry that has diverged although Matches accepted it. Matches tolerates different
// payloads, because a retry may generate new timestamps or keys. It may therefore take the retry's transaction
// B for the original request's transaction A. If the retry later submits exactly A, that match was wrong, and
// A would take effect twice. Substituted returns the stored response of A if record identifies such a
// transaction, and nil otherwise. If A was a final function, B may have meant other instances, so every later
// write counts as such a transaction.
func (r *Request) Substituted(record *rkcyv1.Idempotency) *rkcyv1.Response {
	if r.ended != nil {
		return r.ended
	}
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

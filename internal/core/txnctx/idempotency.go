package txnctx

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"
	"sync"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Key is the idempotency key of a request.
type Key struct {
	stored string
	caller string // the scope of the caller if the key is random, and otherwise empty
	// fingerprint identifies the request's content. If it is nil, it is computed from each transaction.
	fingerprint []byte
	// redrive is nil unless the request is the redrive of a dead letter.
	redrive *rkcyv1.RedriveAttempt
}

// A Request assigns idempotency records to the transactions that run in the context of a Key. The original request and
// each retry have their own Request.
//
// The key itself belongs to the one transaction that writes. Each read has a record too, so that a retry sees what
// the original request saw, instead of that request's effect, and arrives at the same write.
//
// A stored result may be the one that authorized an end user, so such a request gets either outdated results or new
// data, but never both. See docs/design/outcomes.md#retries-after-a-loss-of-rights.
type Request struct {
	key     Key
	endUser bool

	mu    sync.Mutex
	reads map[uint64]int // the number of reads so far, by content hash
	// write is the content hash of the transaction that writes, or nil if there has been none.
	write *uint64
	// readAnew is set once the request has been given data that no earlier attempt has stored.
	readAnew bool
	// outdated is set once it has been given a stored result that may no longer hold. It is the error of any new read.
	outdated error
}

type requestKey struct{}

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
	rest, hasSuffix := strings.CutSuffix(key, RandomKeySuffix)
	if !hasSuffix {
		return false
	}
	_, ok := parseUUID(rest)
	return ok
}

// MayUseKey reports whether c may use an idempotency key. Anonymous users share their keys, so whoever guessed a key could
// read the response to another's request, or suppress it. They must use a UUID of a version that has enough random bits.
func MayUseKey(c Caller, key string) bool {
	if c.ID != AnonymousID {
		return true
	}
	id, ok := parseUUID(strings.TrimSuffix(key, RandomKeySuffix))
	return ok && id.Variant() == uuid.RFC4122 && (id.Version() == 4 || id.Version() == 7)
}

// parseUUID parses a UUID in its usual form, which may follow a tag in braces.
func parseUUID(text string) (_ uuid.UUID, ok bool) {
	if strings.HasPrefix(text, "{") {
		_, text, _ = strings.Cut(text, "}")
	}
	id, err := uuid.Parse(text)
	return id, len(text) == 36 && err == nil
}

// NewKey returns the given idempotency key of c, which must be valid. The fingerprint identifies the request's content,
// so that reuse of the key for a different request can be detected. If it is nil, a fingerprint is computed from each
// transaction.
//
// Callers that choose the same key have separate records. A random key has only one, and c is a part of
// its fingerprint: another caller can have that key only as a retry whose credentials have changed, which must be
// rejected instead of taking effect again.
func NewKey(c Caller, key string, fingerprint []byte) Key {
	if IsRandomKey(key) {
		return Key{stored: key, caller: scopeOf(c), fingerprint: fingerprint}
	}
	return Key{stored: scoped(scopeOf(c), key), fingerprint: fingerprint}
}

// WithKey returns a context for a request with an idempotency key of the Caller in ctx; see NewKey.
func WithKey(ctx context.Context, key string, fingerprint []byte) context.Context {
	caller := CallerOf(ctx)
	r := &Request{key: NewKey(caller, key, bytes.Clone(fingerprint)), endUser: caller.EndUser, reads: map[uint64]int{}}
	redrive, _ := ctx.Value(redriveKey{}).(*rkcyv1.RedriveAttempt)
	r.key.redrive = redrive.CloneVT()
	return context.WithValue(ctx, requestKey{}, r)
}

// scopeOf returns what distinguishes c from other callers, or "" if it is not authenticated. Anonymous users have one
// scope: a retry may come from another address, and would otherwise take effect again.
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

// RequestOf returns the keyed request of ctx, or nil if its transactions are not idempotent.
func RequestOf(ctx context.Context) *Request {
	r, ok := ctx.Value(requestKey{}).(*Request)
	if !ok || Explaining(ctx) {
		return nil
	}
	return r
}

// Assign fills in t.Idempotency, except for the coordinator and the signature. It returns false if t writes, and the
// request already has a different transaction that does.
func (r *Request) Assign(t *rkcyv1.Transaction) (ok bool) {
	content := contentOf(t)
	r.mu.Lock()
	defer r.mu.Unlock()
	t.Idempotency.RepeatOnly = r.outdated != nil
	if t.GetCall().GetAccess() == rkcyv1.Access_ACCESS_READ {
		r.reads[content]++
		r.key.assign(t, "#r"+strconv.FormatUint(content, 16)+"."+strconv.Itoa(r.reads[content]))
		return true
	}
	// Another write would be taken for a retry of the first, and could report success without having run.
	if r.write != nil && *r.write != content {
		return false
	}
	r.write = &content
	r.key.AssignWrite(t)
	return true
}

// AssignLookup is like Assign for a transaction that only asks for the record of the request's write.
func (r *Request) AssignLookup(t *rkcyv1.Transaction) {
	r.key.AssignWrite(t)
	t.Idempotency.RepeatOnly = true
	if r.key.fingerprint == nil { // the record has the fingerprint of the write, which is not known yet
		t.Idempotency.Fingerprint = nil
	}
}

// AssignReplacement is like Assign for a read that runs again, and replaces its record. key is what Assign gave it.
func (r *Request) AssignReplacement(t *rkcyv1.Transaction, key string) {
	r.key.assign(t, "")
	t.Idempotency.Key = key
	t.Idempotency.Replace = true
}

// IsOfEndUser reports whether the key belongs to an end user. r may be nil.
func (r *Request) IsOfEndUser() bool { return r != nil && r.endUser }

// ReadAnew must be called before the request is given data that does not come from its records. If it returns an error,
// the request must get that instead. r may be nil.
func (r *Request) ReadAnew() error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.outdated == nil {
		r.readAnew = true
	}
	return r.outdated
}

// HasReadAnew reports whether a call of ReadAnew has succeeded.
func (r *Request) HasReadAnew() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.readAnew
}

// Outdate must be called before the request is given a stored result that may no longer hold. From then on, its
// transactions only repeat, and ReadAnew returns refusal. Outdate returns false if the request has new data already.
func (r *Request) Outdate(refusal error) (ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outdated = refusal
	return !r.readAnew
}

// CheckResponse returns the error that must replace the response of a request that has both new data and an outdated
// result. r may be nil.
func (r *Request) CheckResponse() error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.readAnew {
		return nil
	}
	return r.outdated
}

// ForgetWrite lets another write have the key. The caller must know that the request's writes so far have had no effect,
// and have left no record.
func (r *Request) ForgetWrite() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.write = nil
}

// AssignWrite is like Request.Assign for a request that consists of t, which writes.
func (k Key) AssignWrite(t *rkcyv1.Transaction) {
	suffix := ""
	if strings.Contains(k.stored, "#") { // without a suffix, it could be the key of another request's read
		suffix = "#1"
	}
	k.assign(t, suffix)
}

func (k Key) assign(t *rkcyv1.Transaction, suffix string) {
	out := t.GetIdempotency()
	out.Key = k.stored + suffix
	out.Redrive = k.redrive
	out.Fingerprint = k.fingerprint
	if out.Fingerprint == nil {
		out.Fingerprint = fingerprintOf(codec.AppendTrusted(nil, t.GetCall()))
	}
	if k.caller != "" {
		var room [192]byte
		out.Fingerprint = fingerprintOf(append(append(append(room[:0], k.caller...), 0), out.Fingerprint...))
	}
}

package txnctx

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"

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

// HasOptions reports whether ctx changes how a transaction is submitted, other than by its caller and its trace.
func HasOptions(ctx context.Context) bool {
	return ctx.Value(requestKey{}) != nil || ctx.Value(redriveKey{}) != nil || Explaining(ctx)
}

// CheckKey returns an error, which is meant for the client, unless key is a valid idempotency key of c.
func CheckKey(c Caller, key string) error {
	switch {
	case key == "":
		return errors.New("the idempotency key is empty")
	case len(key) > txnlimit.MaxIdempotencyKeyBytes:
		return fmt.Errorf("the idempotency key has %d bytes; at most %d are allowed", len(key), txnlimit.MaxIdempotencyKeyBytes)
	case !codec.IsUTF8(key):
		return errors.New("the idempotency key is not valid UTF-8")
	case !MayUseKey(c, key):
		return fmt.Errorf(
			"the idempotency key %q could be guessed, and anonymous users share their keys; use a random UUID of version 4 or 7", key)
	}
	return nil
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
	r := &Request{key: NewKey(caller, key, bytes.Clone(fingerprint)), endUser: caller.EndUser}
	redrive, _ := ctx.Value(redriveKey{}).(*rkcyv1.RedriveAttempt)
	r.key.redrive = codec.Clone(redrive)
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

// RequestOf returns the keyed request of ctx, or nil if its transactions are not idempotent.
func RequestOf(ctx context.Context) *Request {
	r, ok := ctx.Value(requestKey{}).(*Request)
	if !ok || Explaining(ctx) {
		return nil
	}
	return r
}

// Assign fills in t.Idempotency, except for the coordinator and the signature.
func (k Key) Assign(t *rkcyv1.Transaction) {
	out := t.GetIdempotency()
	out.Key = k.stored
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

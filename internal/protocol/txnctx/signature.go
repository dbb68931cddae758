package txnctx

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A signature identifies a transaction, so that a retry can be compared with the original request.
// It consists of two hashes of hashBytes each. The shape hash covers the command and its instance, or the function.
// The content hash covers the call with its payload and precondition, and the
// start time, which may differ in a retry because of new timestamps or keys. The hashes need not be
// cryptographic, since only the transactions of one request are compared.
const hashBytes = 8

// commandCreate is txn.CommandCreate, which this package cannot import.
const commandCreate = "create"

type instance struct{ concern, key string }

// SignatureBytes is the length of a signature.
const SignatureBytes = 2 * hashBytes

func signature(shape, content uint64) (out [SignatureBytes]byte) {
	binary.BigEndian.PutUint64(out[:], shape)
	binary.BigEndian.PutUint64(out[hashBytes:], content)
	return out
}

// SameTransaction reports whether a retry's transaction, with the given signature, has the shape or the content of the
// transaction whose stored response is original.
func SameTransaction(signature []byte, original *rkcyv1.Response) bool {
	return sameShape(signature, original.GetSignature()) || sameContent(signature, original.GetSignature())
}

func sameShape(a, b []byte) bool {
	return len(a) == 2*hashBytes && len(b) == len(a) && bytes.Equal(a[:hashBytes], b[:hashBytes])
}

func sameContent(a, b []byte) bool {
	return len(a) == 2*hashBytes && len(b) == len(a) && bytes.Equal(a[hashBytes:], b[hashBytes:])
}

// aliasOf returns the alias of the instance of a call if the request creates that instance, and otherwise 0. The handler
// of a retry may generate another key, so signatures use the alias instead. Keys from txn.Tx.NewKey need no alias: a
// retry reads them from the original response. The caller holds r.mu.
func (r *Request) aliasOf(call *rkcyv1.Step) int {
	at := instance{call.GetConcern(), call.GetKey()}
	if call.GetCommand() == commandCreate && r.created[at] == 0 {
		if r.created == nil {
			r.created = map[instance]int{}
		}
		r.created[at] = len(r.created) + 1
	}
	return r.created[at]
}

// digest returns the shape and content hashes of t. final is true if t is the last transaction of the request. The
// caller holds r.mu.
func (r *Request) digest(t *rkcyv1.Transaction, final bool) (shape, content uint64, err error) {
	call := t.GetCall()
	alias := r.aliasOf(call)
	var precondition []byte
	if call.GetPrecondition() != nil {
		if precondition, err = proto.Marshal(call.GetPrecondition()); err != nil {
			return 0, 0, err
		}
	}
	var scratch [256]byte
	name := scratch[:0]
	for _, field := range []string{call.GetFunction(), call.GetConcern(), call.GetCommand()} {
		name = appendField(name, field)
	}
	withKey := func(alias int) []byte {
		if alias > 0 {
			return binary.AppendVarint(name, -int64(alias))
		}
		return appendField(name, call.GetKey())
	}
	// Only its payload tells which instances a function calls. The last transaction needs no such check: if the original
	// request has ended with the same function, its response is also the response to the retry.
	if call.GetFunction() != "" && !final {
		shape = hash(name, call.GetPayload())
	} else {
		shape = hash(withKey(alias), nil)
	}
	if call.GetCommand() == commandCreate { // only its key tells two creates apart if a retry swaps them
		alias = 0
	}
	return shape, hash(appendField(binary.AppendVarint(withKey(alias), t.GetNotBeforeMs()), precondition), call.GetPayload()), nil
}

func hash(head, tail []byte) uint64 {
	var h xxhash.Digest
	h.Reset()
	_, _ = h.Write(head) // never fails
	_, _ = h.Write(tail)
	return h.Sum64()
}

func appendField[T string | []byte](to []byte, field T) []byte {
	return append(binary.AppendVarint(to, int64(len(field))), field...)
}

// FingerprintBytes is the length to which the SHA-256 hash of a request is truncated. Every keyed transaction stores one.
const FingerprintBytes = 16

// fingerprintOf hashes the call of t. The result is the fingerprint that detects a reused
// idempotency key if the request supplied none.
func fingerprintOf(t *rkcyv1.Transaction) ([]byte, error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(t.GetCall())
	sum := sha256.Sum256(raw)
	return sum[:FingerprintBytes], err
}

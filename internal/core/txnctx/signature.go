package txnctx

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// commandCreate is txn.CommandCreate, which this package cannot import.
const commandCreate = "create"

// A Signature identifies the write of a request. It is stored with the idempotency key, because a hand-written method
// may choose another transaction in a retry, and must not take the stored result for that transaction's. The hash need
// not be cryptographic, since only the attempts of one request are compared.
type Signature [8]byte

// SignatureOf returns the signature of a call. final is txn.Step.Final.
//
// It covers the key and the payload, because the method may return or keep what it has put there, such as a secret. A
// method that only returns the stored result cannot, so it may generate the payload and the key of a new instance anew.
func SignatureOf(call *rkcyv1.Step, final bool) (out Signature) {
	var room [256]byte
	text := room[:0]
	for _, name := range [...]string{call.GetFunction(), call.GetConcern(), call.GetCommand()} {
		text = append(append(text, name...), 0)
	}
	if !final || call.GetCommand() != commandCreate {
		text = append(text, call.GetKey()...)
	}
	if !final {
		text = append(append(text, 0), call.GetPayload()...)
	}
	binary.BigEndian.PutUint64(out[:], xxhash.Sum64(text))
	return out
}

// contentOf hashes the call of t with all its arguments.
func contentOf(t *rkcyv1.Transaction) uint64 {
	return xxhash.Sum64(codec.AppendTrusted(nil, t.GetCall()))
}

// FingerprintBytes is the length to which the SHA-256 hash of a request is truncated. Every keyed transaction stores one.
const FingerprintBytes = 16

func fingerprintOf(content []byte) []byte {
	sum := sha256.Sum256(content)
	return sum[:FingerprintBytes]
}

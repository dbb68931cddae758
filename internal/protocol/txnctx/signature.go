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

// SignatureOf returns the signature of a call. It covers what the call acts on, and omits what a retry may generate anew,
// such as a timestamp in the payload of a command. final is txn.Step.Final.
func SignatureOf(call *rkcyv1.Step, final bool) (out Signature) {
	var room [256]byte
	text := room[:0]
	for _, name := range [...]string{call.GetFunction(), call.GetConcern(), call.GetCommand()} {
		text = append(append(text, name...), 0)
	}
	if call.GetCommand() != commandCreate { // the key of a new instance may be generated
		text = append(text, call.GetKey()...)
	}
	// Only its payload tells which instances a function calls. That is irrelevant if the method just returns the result.
	if call.GetFunction() != "" && !final {
		text = append(text, call.GetPayload()...)
	}
	binary.BigEndian.PutUint64(out[:], xxhash.Sum64(text))
	return out
}

// contentOf hashes the call of t with all its arguments, and its start time.
func contentOf(t *rkcyv1.Transaction) uint64 {
	return xxhash.Sum64(codec.AppendTrusted(binary.AppendVarint(nil, t.GetNotBeforeMs()), t.GetCall()))
}

// FingerprintBytes is the length to which the SHA-256 hash of a request is truncated. Every keyed transaction stores one.
const FingerprintBytes = 16

func fingerprintOf(content []byte) []byte {
	sum := sha256.Sum256(content)
	return sum[:FingerprintBytes]
}

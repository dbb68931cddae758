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
// It consists of two hashes of hashBytes each. The shape hash covers the commands and instances,
// which a retry must repeat exactly. The content hash also covers payloads, conditions and the
// start time, which may differ in a retry because of new timestamps or keys. The hashes need not be
// cryptographic, since only the transactions of one request are compared.
const hashBytes = 8

// commandCreate is txn.CommandCreate, which this package cannot import.
const commandCreate = "create"

type instance struct{ concern, key string }

func signature(shape, content uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 2*hashBytes), shape), content)
}

func sameShape(a, b []byte) bool {
	return len(a) == 2*hashBytes && len(b) == len(a) && bytes.Equal(a[:hashBytes], b[:hashBytes])
}

func sameContent(a, b []byte) bool {
	return len(a) == 2*hashBytes && len(b) == len(a) && bytes.Equal(a[hashBytes:], b[hashBytes:])
}

// digest returns the shape and content hashes of t. An instance that the request creates is hashed
// by its order of creation instead of its key, since a retry may generate a different key. The
// caller holds r.mu.
func (r *Request) digest(t *rkcyv1.Transaction) (shape, content uint64, err error) {
	for _, s := range t.GetSteps() {
		if at := (instance{s.GetConcern(), s.GetKey()}); s.GetCommand() == commandCreate && r.created[at] == 0 {
			if r.created == nil {
				r.created = map[instance]int{}
			}
			r.created[at] = len(r.created) + 1
		}
	}
	var h xxhash.Digest
	var scratch [256]byte
	buf := scratch[:0]
	h.Reset()
	_, _ = h.Write(binary.AppendVarint(buf, int64(t.GetMode())))
	for _, s := range t.GetSteps() {
		n := r.created[instance{s.GetConcern(), s.GetKey()}]
		b := binary.AppendVarint(appendField(appendField(buf, s.GetConcern()), s.GetCommand()), int64(n))
		if n == 0 {
			b = appendField(b, s.GetKey())
		}
		_, _ = h.Write(b)
	}
	shape = h.Sum64()
	_, _ = h.Write(binary.AppendVarint(buf, t.GetNotBeforeMs()))
	for _, s := range t.GetSteps() {
		var conditions []byte
		if s.GetPrecondition() != nil || len(s.GetInputs())+len(s.GetSkipWhen()) > 0 {
			conditions, err = proto.Marshal(&rkcyv1.Step{Precondition: s.GetPrecondition(), Inputs: s.GetInputs(), SkipWhen: s.GetSkipWhen()})
			if err != nil {
				return 0, 0, err
			}
		}
		_, _ = h.Write(binary.AppendVarint(appendField(buf, conditions), int64(len(s.GetPayload()))))
		_, _ = h.Write(s.GetPayload())
	}
	return shape, h.Sum64(), nil
}

func appendField[T string | []byte](to []byte, field T) []byte {
	return append(binary.AppendVarint(to, int64(len(field))), field...)
}

// fingerprintOf hashes the steps of t. The result is the fingerprint that detects a reused
// idempotency key if the request supplied none.
func fingerprintOf(t *rkcyv1.Transaction) ([]byte, error) {
	h := sha256.New()
	for _, s := range t.GetSteps() {
		raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(s)
		if err != nil {
			return nil, err
		}
		h.Write(raw)
	}
	return h.Sum(nil), nil
}

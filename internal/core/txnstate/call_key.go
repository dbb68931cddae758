package txnstate

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// RequestKey implements txn.Saga.RequestKey. The idempotency key of t already includes its caller.
//
// Other services and the application's tables store the result, so the derivation must never change.
func RequestKey(t *rkcyv1.Transaction) string {
	key := t.GetIdempotency().GetKey()
	if key == "" {
		return txn.ID(t.GetId()).String()
	}
	data := append(binary.AppendUvarint(nil, uint64(len(key))), key...)
	sum := sha256.Sum256(append(data, t.GetIdempotency().GetFingerprint()...))
	sum[6], sum[8] = sum[6]&0x0f|0x80, sum[8]&0x3f|0x80 // a UUIDv8, which no id of a submitted transaction can equal
	return txn.ID(sum[:16]).String()
}

// CallKey returns the idempotency key for the external calls of a saga's current step. If the saga is undoing, it
// returns the key of the step that is being compensated.
//
// The step is identified by its command and by the number of times that the saga has called that command. Its position
// and its instance would not do: a request that runs again after a recovery may take other steps first, such as fewer
// rounds of a polling loop, and may generate other keys. The format differs from that of change ids, which the same
// service may receive as idempotency keys.
func CallKey(v *rkcyv1.Visit) string {
	command, n := SagaStep(v).GetCommand(), 1
	for _, s := range v.GetSaga().GetSteps()[:v.GetSaga().GetPosition()] {
		if s.GetCommand() == command {
			n++
		}
	}
	return fmt.Sprintf("%s.%s.%d", RequestKey(v.GetTxn()), command, n)
}

package txnsubmit

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A value at or just below a limit is accepted. A value just above it is rejected before anything
// is sent.
func TestLimitsAreExact(t *testing.T) {
	const most = 3000
	c, log := newTestClient(t, func(cfg *Config) { cfg.RecordBytes = func() int { return 2 * most } })
	step := txn.Step{Concern: "thing", Key: "k", Command: "Do"}
	// ofBytes submits a transaction with a payload of n bytes.
	ofBytes := func(n int) error {
		s := step
		s.Payload = &rkcyv1.UpdatePayload{Value: make([]byte, n)}
		_, err := c.Submit(t.Context(), s)
		return err
	}
	if err := ofBytes(2000); err != nil {
		t.Fatal(err)
	}
	around := proto.Size(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: log.sent[0]}}) - 2000
	for name, l := range map[string]struct {
		limit int
		try   func(n int) error
	}{
		"bytes of a key": {txnlimit.MaxKeyBytes, func(n int) error { return txnlimit.CheckKey(strings.Repeat("k", n)) }},
		"bytes of an idempotency key": {txnlimit.MaxIdempotencyKeyBytes, func(n int) error {
			_, err := txn.WithIdempotency(t.Context(), strings.Repeat("k", n), []byte("f"))
			return err
		}},
		"bytes of a transaction": {most, func(n int) error { return ofBytes(n - around) }},
	} {
		for _, n := range []int{l.limit - 1, l.limit, l.limit + 1} {
			before := len(log.sent)
			err := l.try(n)
			if (err == nil) != (n <= l.limit) {
				t.Errorf("%s: %d of %d: %v", name, n, l.limit, err)
			}
			if err != nil && len(log.sent) != before {
				t.Errorf("%s: submitted although rejected", name)
			}
		}
	}
}

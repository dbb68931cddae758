package trigger

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestDeadLetterOfSourceFitsMessageLimit(t *testing.T) {
	const limit = kafka.MinMessageBytes
	for n, kept := range map[int]bool{txnlimit.InputBytes(limit): true, limit: false} {
		letter := &rkcyv1.DeadLetter{Key: make([]byte, limit), Value: make([]byte, n), Reason: strings.Repeat("€", limit)}
		shrink(letter, limit)
		value, err := proto.Marshal(letter)
		if size := len(letter.GetKey()) + len(value); err != nil || size > kafka.PayloadBytes(limit) {
			t.Errorf("the dead letter for a value of %d bytes has %d bytes, want at most %d (%v)", n, size, kafka.PayloadBytes(limit), err)
		}
		if (len(letter.GetValue()) == n) != kept || strings.Contains(letter.GetReason(), "omitted") == kept {
			t.Errorf("a value of %d bytes was reduced to %d; want it kept: %t", n, len(letter.GetValue()), kept)
		}
	}
}

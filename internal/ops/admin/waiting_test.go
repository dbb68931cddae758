package admin

import (
	"math/rand/v2"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestWaitersAreInQueueOrderAmongOtherWaits(t *testing.T) {
	wait := func(id, key string, submittedMs int64, sequence uint64) *queuedWait {
		return &queuedWait{&adminv1.WaitingTransaction{
			TxnId: id, Key: key, SubmittedMs: submittedMs, State: logreader.StateWaiting,
		}, sequence}
	}
	waits := []*queuedWait{wait("a", "hot", 1, 9), wait("b", "other", 2, 8), wait("c", "hot", 3, 7)}
	for range 50 {
		rand.Shuffle(len(waits), func(i, j int) { waits[i], waits[j] = waits[j], waits[i] })
		got := ""
		for _, w := range sortWaits(waits) {
			got += w.GetTxnId()
		}
		if got != "cba" {
			t.Fatalf("the order is %s, want cba", got)
		}
	}
}

package platformtest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// A transaction costs one request, on a connection that carries no other records. The other requests follow the time,
// and not the number of transactions.
func TestTransactionCostsOneBrokerRequest(t *testing.T) {
	const accounts, transactions = 16, 1000
	p := platformtest.Start(t, platformtest.Config{Application: application(), Partitions: 4})
	open(t, p, accounts)
	p.Verify()
	before, began := p.Requests(), time.Now()
	for i := range transactions {
		_, err := p.Run(within(t), account.AccountCredit(fmt.Sprint(i%accounts), amount(1)).Step)
		must(t, err)
	}
	after, took := p.Requests(), time.Since(began)
	journals, others := 0, 0
	for conn, requests := range after {
		if n := requests[kmsg.Produce] - before[conn][kmsg.Produce]; n == transactions {
			journals++
		} else {
			others += n
		}
	}
	// Ten flushes a second write to 4 partitions, each in one request or a few. The first ten use up the idle credit.
	if limit := int(150 * (took.Seconds() + 1)); journals != 1 || others > limit {
		t.Errorf("%d connections had one append per transaction, want 1; the others had %d in %v, want at most %d",
			journals, others, took, limit)
	}
}

func TestIdleProcessHasFewBrokerConnections(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the periodic checks")
	}
	t.Parallel()
	// One of them only lists the brokers. It cannot share a client, because kafka.DisconnectFenced needs a short timeout.
	const limit = 23
	p := platformtest.Start(t, platformtest.Config{Application: application(), Partitions: 4})
	time.Sleep(11 * time.Second) // by then, every periodic check has opened its clients
	for ctx := within(t); len(p.Requests()) > limit; time.Sleep(100 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatalf("the process has %d connections, want at most %d: %v", len(p.Requests()), limit, p.Requests())
		}
	}
}

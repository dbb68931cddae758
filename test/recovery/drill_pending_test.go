package recovery

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// The database of a lost log has the first half of a saga. A recovery runs the second half, and a clone
// does not.
func TestDrillSagaResumesAfterKafkaIsLost(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	partitionOf := func(id string) int32 { return logrecord.PartitionFor([]byte(id), programtest.Partitions) }
	own := d.ledger.pairs[slices.IndexFunc(d.ledger.pairs, func(p *pair) bool { return partitionOf(p.payer) != partitionOf(p.payee) })]
	// The payee returns one gold piece. The saga begins with the debit of the left-hand side.
	request := programtest.Trade{LHS: own.payee, RHS: own.payer, Gold: 1}.Request()
	keyed := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "half a saga")
	paused := strconv.Itoa(int(partitionOf(own.payer)))
	d.Command("platform", "pause", "character", paused, "--reason", "drill").Want(t, 0)
	d.Backup() // copies the pause to the database
	ctx, cancel := context.WithCancel(keyed)
	client, done := p.Client(), make(chan error, 1)
	go func() {
		_, err := client.TradeSaga(ctx, request)
		done <- err
	}()
	testkit.Eventually(t, "the database has half of the saga", func() error {
		rows, err := storedCharacters(d.Platform)
		if paid, received := fortune-rows[own.payer].gold, rows[own.payee].gold-fortune; err != nil ||
			paid != own.trades || received != own.trades-1 {
			return fmt.Errorf("paid %d, received %d (%w)", paid, received, err)
		}
		return nil
	})
	p.Kill()
	cancel()
	if err := <-done; err == nil {
		t.Fatal("the saga has ended although its partition is paused")
	}
	d.broker.Close()
	d.startBroker("")

	staging := programtest.NewPlatform(t)
	staging.Kafka, staging.DSN = d.Kafka, d.copyDatabase()
	staging.RunRecover("--clone", "--yes").Want(t, 0, "neither finished nor compensated: 1")
	if n, err := programtest.Value[int64](staging, "SELECT count(*) FROM rkcy_pending"); n != 0 || err != nil {
		t.Errorf("the clone has %d pending transactions, want 0 (%v)", n, err)
	}

	d.RunRecover("--yes").Want(t, 0, "running sagas and pending retries: 1", "paused until you resume it: partition "+paused)
	d.Command("platform", "resume", "character", paused, "--reason", "drill").Want(t, 0)
	p = d.Start()
	if _, err := p.Client().TradeSaga(keyed, request); err != nil {
		t.Fatalf("the retry of the saga failed: %v", err)
	}
	own.trades--
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	if n, err := programtest.Value[int64](d.Platform, "SELECT count(*) FROM rkcy_pending"); n != 0 || err != nil {
		t.Errorf("%d pending transactions remain, want 0 (%v)", n, err)
	}
	p.Stop()
}

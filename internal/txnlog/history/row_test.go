package history_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An engine runs a transaction with any ID of 16 bytes. An error from Rows would stop every storage worker for good.
func TestRowsAcceptTheZeroID(t *testing.T) {
	response, err := codec.Append(nil, &rkcyv1.Response{TxnId: make([]byte, 16), EndedMs: 1})
	if err != nil {
		t.Fatal(err)
	}
	var b idempotency.Builder
	b.Add(idempotency.Digest{}, nil, response)
	block := b.Finish(1)
	block.History = true
	if rows, err := history.Rows([]*rkcyv1.OutcomeBlock{block}); err != nil || len(rows) != 1 {
		t.Errorf("%d rows, and the error %v", len(rows), err)
	}
}

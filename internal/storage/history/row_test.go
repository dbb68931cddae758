package history_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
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
	if rows, err := history.Rows([]*rkcyv1.OutcomeBlock{block}, new(bytes.Buffer)); err != nil || len(rows) != 1 {
		t.Errorf("%d rows, and the error %v", len(rows), err)
	}
}

// Full and partial rows are compressed differently. Together they have every record, in order.
func TestRowsUnpackToTheirRecords(t *testing.T) {
	var b idempotency.Builder
	var blocks []*rkcyv1.OutcomeBlock
	var want, got []byte
	for i := range 300 {
		id := history.IDAt(time.Now(), i)
		response, err := proto.Marshal(&rkcyv1.Response{TxnId: id[:], EndedMs: 1, Value: make([]byte, 1000)})
		if err != nil {
			t.Fatal(err)
		}
		b.Add(idempotency.Digest{}, nil, response)
		block := b.Finish(1)
		block.History = true
		entries, err := idempotency.Decompress(nil, block)
		if err != nil {
			t.Fatal(err)
		}
		blocks, want = append(blocks, block), append(want, entries...)
	}
	rows, err := history.Rows(blocks, new(bytes.Buffer))
	if err != nil || len(rows) != 3 {
		t.Fatalf("%d rows, and the error %v", len(rows), err)
	}
	for i, r := range rows {
		entries, err := history.Unpack(r.Records)
		if err != nil || len(r.Terms) == 0 {
			t.Fatalf("row %d has %d terms, and the error %v", i, len(r.Terms), err)
		}
		got = append(got, entries...)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("the rows have %d bytes of records, which differ from the %d of the blocks", len(got), len(want))
	}
}

func TestFullRowsHaveEntriesOfBlocksOfAnySize(t *testing.T) {
	for _, perBlock := range []int{2, 100} {
		for _, keepsKeyless := range []bool{true, false} {
			var builder idempotency.Builder
			var blocks []*rkcyv1.OutcomeBlock
			var want, got []string
			for i := 1; i <= 1000; i++ {
				id := txn.NewID()
				key := []string{"", id.String()}[i%2]
				outcome := codec.AppendTrusted(nil, &rkcyv1.Response{TxnId: id[:], Value: make([]byte, 500)})
				builder.Add(idempotency.DigestOf(key), &rkcyv1.IdempotencyRecord{Key: key}, outcome)
				if key != "" || keepsKeyless {
					want = append(want, string(outcome))
				}
				if i%perBlock == 0 {
					block := builder.Finish(1)
					block.History = keepsKeyless
					blocks = append(blocks, block)
				}
			}
			rows, err := history.Rows(blocks, new(bytes.Buffer))
			for _, row := range rows {
				entries, unpackErr := history.Unpack(row.Records)
				err = errors.Join(err, unpackErr, idempotency.Each(entries, func(e idempotency.Entry) error {
					got = append(got, string(e.Outcome))
					return nil
				}))
			}
			if err != nil || len(rows) < 2 || !slices.Equal(got, want) {
				t.Errorf("%d per block, history %t: %d of %d entries in %d rows: %v",
					perBlock, keepsKeyless, len(got), len(want), len(rows), err)
			}
		}
	}
}

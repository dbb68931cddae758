package history_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestEraseKeepsOnlyOutcomes(t *testing.T) {
	table, pool := open(t)
	now := time.Now()
	paid, failed, retry, other := history.IDAt(now, 1), history.IDAt(now, 2), history.IDAt(now, 3), history.IDAt(now, 4)
	failure := txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition,
		"secret is overdrawn").With(errdetail.Key, "secret").With(errdetail.Saga, errdetail.SagaCompensated))
	records := []logrecord.Record{
		trade(t, paid, "secret's account", "secret", "bert", nil), trade(t, failed, "", "bert", "secret", failure),
		trade(t, other, "", "bert", "carl", nil),
	}
	// A retry that waited for the original has its results, but no steps. It is in another row.
	repeated, err := proto.Marshal(&rkcyv1.Response{TxnId: retry[:], OriginalTxnId: paid[:], Value: []byte("secret")})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range [][]logrecord.Record{records, {{Value: repeated, Time: now}}} {
		if err := table.Write(t.Context(), row...); err != nil {
			t.Fatal(err)
		}
	}
	rowsWithSecret := func() (n int) {
		t.Helper()
		rows, _ := pool.Query(t.Context(), "SELECT records FROM rkcy_outcome")
		stored, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
		if err != nil {
			t.Fatal(err)
		}
		for _, row := range stored {
			raw, err := history.Unpack(row)
			if err != nil {
				t.Fatal(err)
			}
			if bytes.Contains(raw, []byte("secret")) {
				n++
			}
		}
		return n
	}
	naming := func(key string) (ids []txn.ID) {
		t.Helper()
		if err := table.Naming(t.Context(), []history.Instance{{Concern: "character", Key: key}},
			func(id txn.ID, _ *rkcyv1.Transaction, _ []*rkcyv1.Step) { ids = append(ids, id) }); err != nil {
			t.Fatal(err)
		}
		return ids
	}
	ids := naming("secret")
	if n := rowsWithSecret(); n != 2 || !slices.Equal(ids, []txn.ID{paid, failed}) {
		t.Fatalf("%d rows have the text, and Naming found %v; want 2 rows and two transactions", n, ids)
	}
	before, _, err := table.Find(t.Context(), other)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := table.Erase(t.Context(), map[txn.ID]bool{paid: true, failed: true}, nil, true); err != nil || rowsWithSecret() != 2 {
		t.Fatalf("a dry run has changed the rows, or failed: %v", err)
	}
	if _, err := table.Erase(t.Context(), map[txn.ID]bool{paid: true, failed: true}, nil, false); err != nil {
		t.Fatal(err)
	}

	if n := rowsWithSecret(); n != 0 || len(naming("secret")) != 0 {
		t.Errorf("%d rows still have the text, and Naming finds %v", n, naming("secret"))
	}
	for id, want := range map[txn.ID]logreader.Rank{
		paid: logreader.RankCommitted, failed: logreader.RankAborted, retry: logreader.RankCommitted,
	} {
		if e, ok, err := table.Find(t.Context(), id); !ok || err != nil || logreader.RankOf(e.Answer) != want ||
			e.Ended.Sub(now).Abs() > time.Second {
			t.Errorf("Find(%v) = %v, %v, %v; want rank %v and the original time", id, e, ok, err, want)
		}
	}
	list, _, err := table.Search(t.Context(), history.Query{Instances: []history.Instance{{Concern: "character", Key: "bert"}}, Limit: 10})
	if err != nil || len(list) != 1 || !proto.Equal(list[0].Answer, before.Answer) {
		t.Errorf("Search = %v, %v; want only the other transaction, unchanged", list, err)
	}
}

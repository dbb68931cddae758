package history_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

var ended = flag.Int("history.ended", 100_000, "how many transactions have ended in the database that is searched")

// open returns an empty table and its connection pool.
func open(t testing.TB) (*history.Table, *pgxpool.Pool) {
	t.Helper()
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	pool, err := pgxpool.New(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return history.NewTable(pool), pool
}

// trade returns the response record of a trade between two characters.
func trade(t testing.TB, id txn.ID, caller, from, to string, failure *rkcyv1.Error) logrecord.Record {
	t.Helper()
	step := func(key, command string, result *rkcyv1.StepResult) *rkcyv1.Step {
		return &rkcyv1.Step{Concern: "character", Key: key, Command: command, Result: result, Payload: []byte("\x0a\x04\x08\x05\x10\x03")}
	}
	// This helper returns a step result that contains a serialized character.
	of := func(key string) *rkcyv1.StepResult {
		value := fmt.Sprintf(
			"\x0a\x24%s\x12\x240199f3a0-5c1e-7c44-9d7e-3f2d5b6a7c8d\x1a\x10Number %09d\x32\x12\x0a\x02i1\x12\x0ca rusty rope",
			key, rand.IntN(1e9))
		return &rkcyv1.StepResult{Value: []byte(value), Version: 9}
	}
	own, err := proto.Marshal(&rkcyv1.Transaction{
		Id: id[:], SubmitTimeMs: id.Time().UnixMilli(), DeadlineMs: id.Time().UnixMilli() + 30_000,
		EffectiveTimeMs: id.Time().UnixMilli(), Request: "Trade", Caller: caller,
		ReplyTo: &rkcyv1.ReplyTo{Edge: 1 << 60},
		Call:    &rkcyv1.Step{Function: "rpg.v1.RpgService.Trade", Payload: []byte(from + to)},
	})
	if err != nil {
		t.Fatal(err)
	}
	// The second character is named only within a step, as if a saga had called a function.
	calls, err := proto.Marshal(&rkcyv1.StepList{Steps: []*rkcyv1.Step{
		step(from, "DebitFunds", &rkcyv1.StepResult{Value: []byte("\x0a\x02\x08\x05"), Version: 9}), step(from, "CreditFunds", of(from)),
		{Function: "Settle", Result: of(to), Calls: []*rkcyv1.Step{step(to, "DebitFunds", nil), step(to, "CreditFunds", nil)}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	value, err := proto.Marshal(&rkcyv1.Response{
		TxnId: id[:], Edge: 7, Attempts: 1, Error: failure, Txn: own, Calls: calls, Value: []byte(to),
	})
	if err != nil {
		t.Fatal(err)
	}
	return logrecord.Record{Value: value, Time: id.Time().Add(40 * time.Millisecond)}
}

// fillMany is like fill, but for large n it copies rows to earlier times instead of generating
// them.
func fillMany(t testing.TB, table *history.Table, pool *pgxpool.Pool, now time.Time, n int) {
	t.Helper()
	own := min(n, 1_000_000)
	fill(t, table, now, own)
	if _, err := pool.Exec(t.Context(),
		`INSERT INTO rkcy_outcome (generation, partition, hashed, history, key_terms, hashes, first, last, terms, records)
SELECT 0, 0, false, true, '{}', '{}', first - n * interval '30 days', last - n * interval '30 days', terms, records
    FROM rkcy_outcome, generate_series(1, $1) AS n`,
		n/own-1); err != nil {
		t.Fatal(err)
	}
}

// fill records n trades over the last 30 days, between n/100 characters and from 1,000 callers. One
// in 50 is aborted.
func fill(t testing.TB, table *history.Table, now time.Time, n int) {
	t.Helper()
	const batch = 10_000
	records := make([]logrecord.Record, 0, batch)
	characters := max(n/100, 2)
	for i := range n {
		var failure *rkcyv1.Error
		if i%50 == 0 {
			failure = &rkcyv1.Error{Code: errcode.FailedPrecondition, Message: "it has 5 gold, not 10"}
		}
		at := now.Add(-time.Duration(n-i) * (30 * 24 * time.Hour / time.Duration(n)))
		key := func() string { return fmt.Sprintf("0199f3a0-5c1e-7c44-9d7e-%012d", rand.IntN(characters)) }
		if records = append(records, trade(t, history.IDAt(at, i), fmt.Sprint("key:", i%1000), key(), key(),
			failure)); len(records) == batch || i == n-1 {
			if err := table.Write(t.Context(), records...); err != nil {
				t.Fatal(err)
			}
			records = records[:0]
		}
	}
}

// Each query finds the right transactions and uses the index on terms.
func TestSearch(t *testing.T) {
	table, pool := open(t)
	now := time.Now().Truncate(time.Millisecond)
	yesterday := now.Add(-20 * time.Hour)
	fillMany(t, table, pool, now, *ended)
	mine, late := history.IDAt(yesterday, 1), history.IDAt(yesterday.Add(time.Millisecond), 2)
	slow := trade(t, late, "key:shop", "brock", "thora", &rkcyv1.Error{Code: errcode.DataLoss, Message: "the Purse has a hole"})
	slow.Time = slow.Time.Add(time.Hour)
	if err := table.Write(t.Context(), trade(t, mine, "key:shop", "brock", "silva", nil), slow); err != nil {
		t.Fatal(err)
	}
	if _, err := pool.Exec(t.Context(), "ANALYZE rkcy_outcome"); err != nil {
		t.Fatal(err)
	}
	var size int64
	if err := pool.QueryRow(t.Context(), "SELECT pg_total_relation_size('rkcy_outcome')").Scan(&size); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes for each", size/int64(*ended))
	brock := []history.Instance{{Concern: "character", Key: "brock"}}
	for name, c := range map[string]struct {
		query history.Query
		want  []txn.ID
	}{
		"an instance": {history.Query{Instances: brock}, []txn.ID{late, mine}},
		"one of several": {history.Query{
			Instances: append([]history.Instance{{Concern: "player", Key: "thora"}, {Concern: "character", Key: "silva"}},
				brock...),
		}, []txn.ID{late, mine}},
		"that committed":   {history.Query{Instances: brock, States: []string{logreader.StateCommitted}, Request: "Trade"}, []txn.ID{mine}},
		"that was refused": {history.Query{Caller: "key:shop", States: []string{logreader.StateAborted}}, []txn.ID{late}},
		"a caller's name":  {history.Query{Caller: "shop"}, []txn.ID{late, mine}},
		"another kind":     {history.Query{Caller: "jwt:shop"}, nil},
		"the next page":    {history.Query{Instances: brock, After: history.Place{Ended: slow.Time, ID: late}}, []txn.ID{mine}},
		"a time":           {history.Query{Since: yesterday, Until: yesterday.Add(time.Minute), Caller: "key:shop"}, []txn.ID{mine}},
		"before that time": {history.Query{Instances: brock, Until: yesterday}, nil},
		"a caller and a command": {history.Query{
			Caller: "key:shop", Commands: []history.Command{{Concern: "character", Name: "DebitFunds"}},
		}, []txn.ID{late, mine}},
		"a function": {history.Query{Instances: brock, Functions: []string{"Gift", "rpg.v1.RpgService.Trade"}},
			[]txn.ID{late, mine}},
		"the function of a step":  {history.Query{Caller: "key:shop", Functions: []string{"Settle"}}, []txn.ID{late, mine}},
		"a function that is rare": {history.Query{Functions: []string{"Gift"}}, nil},
		"a call within a step":    {history.Query{Instances: []history.Instance{{Concern: "character", Key: "silva"}}}, []txn.ID{mine}},
		"a code":                  {history.Query{Error: "data_loss"}, []txn.ID{late}},
		"a message":               {history.Query{Error: "purse HAS"}, []txn.ID{late}},
		"a duration":              {history.Query{Least: time.Hour}, []txn.ID{late}},
		"a request that is rare":  {history.Query{Request: "Gift"}, nil},
		"a key of other Concerns": {history.Query{Instances: []history.Instance{{Concern: "player", Key: "brock"}}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			c.query.Limit = 100
			began := time.Now()
			found, next, err := table.Search(t.Context(), c.query)
			if err != nil || next != (history.Place{}) {
				t.Fatal(err, next)
			}
			took := time.Since(began)
			var ids []txn.ID
			for _, e := range found {
				ids = append(ids, e.ID)
				if e.Txn.GetRequest() != "Trade" || e.Txn.GetCall().GetFunction() == "" ||
					len(e.Answer.GetCalls()) == 0 || e.Ended.Before(e.ID.Time()) {
					t.Errorf("%v", e)
				}
			}
			if !slices.Equal(ids, c.want) {
				t.Errorf("got %v, want %v", ids, c.want)
			}
			plan, err := table.Plan(t.Context(), c.query)
			if err != nil || strings.Contains(plan, "Filter") || !strings.Contains(plan, "Bitmap Index Scan on rkcy_outcome_terms_idx") {
				t.Errorf("%v\n%s", err, plan)
			}
			t.Logf("%v of %d transactions\n%s", took.Round(10*time.Microsecond), *ended, plan)
		})
	}
	t.Run("pages", func(t *testing.T) {
		q := history.Query{Request: "Trade", States: []string{logreader.StateAborted}, Error: "gold", Limit: 70}
		var all []history.Ended
		for range 5 {
			began := time.Now()
			found, next, err := table.Search(t.Context(), q)
			if err != nil || len(found) != 70 {
				t.Fatalf("%d, %v", len(found), err)
			}
			t.Logf("%v of %d transactions", time.Since(began).Round(10*time.Microsecond), *ended)
			all, q.After = append(all, found...), next
		}
		if !slices.IsSortedFunc(all, func(a, b history.Ended) int { return b.Ended.Compare(a.Ended) }) ||
			all[0].Ended.Sub(all[349].Ended) > 360*50*(30*24*time.Hour/time.Duration(min(*ended, 1_000_000))) {
			t.Errorf("from %v to %v", all[0].Ended, all[349].Ended)
		}
	})
}

func TestSearchRejectsLimitBelowOne(t *testing.T) {
	table, _ := open(t)
	fill(t, table, time.Now(), 3)
	for _, limit := range []int{0, -1} {
		if _, _, err := table.Search(t.Context(), history.Query{Limit: limit}); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("limit %d: got %v, want InvalidArgument", limit, err)
		}
	}
}

// A record that is stored twice is found once, and a saga's final outcome replaces its stuck entry.
func TestSearchSkipsDuplicates(t *testing.T) {
	table, _ := open(t)
	one, two := history.IDAt(time.Now(), 1), history.IDAt(time.Now(), 2)
	stuck := trade(t, two, "", "a", "b", &rkcyv1.Error{
		Code: errcode.Aborted, Details: map[string]string{errdetail.Saga: errdetail.SagaStuck},
	})
	undone := trade(t, two, "", "a", "b", &rkcyv1.Error{
		Code: errcode.Aborted, Message: "\x00undone", Details: map[string]string{errdetail.Saga: errdetail.SagaCompensated},
	})
	undone.Time = undone.Time.Add(time.Second)
	for _, row := range [][]logrecord.Record{
		{trade(t, one, "", "a", "b", nil)}, {trade(t, one, "", "a", "b", nil), stuck, stuck}, {undone, stuck}, {undone},
	} {
		if err := table.Write(t.Context(), row...); err != nil {
			t.Fatal(err)
		}
	}
	found, _, err := table.Search(t.Context(), history.Query{Limit: 10})
	if err != nil || len(found) != 2 || found[0].ID != two || found[0].State != logreader.StateAborted ||
		found[1].State != logreader.StateCommitted {
		t.Fatalf("%v, %v", found, err)
	}
	if e, ok, err := table.Find(t.Context(), two); err != nil || !ok || e.State != logreader.StateAborted {
		t.Errorf("%v, %v, %v", e, ok, err)
	}
	if _, ok, err := table.Find(t.Context(), history.IDAt(time.Now(), 9)); err != nil || ok {
		t.Errorf("%v, %v", ok, err)
	}
}

// A late duplicate of a request is rejected under the same ID. That must not hide the commit,
// whichever is recorded first.
func TestRejectedDuplicateIsNotTheOutcome(t *testing.T) {
	for name, delay := range map[string]time.Duration{"before": -time.Second, "after": time.Second} {
		table, _ := open(t)
		id := history.IDAt(time.Now(), 1)
		rejection := trade(t, id, "", "a", "b", &rkcyv1.Error{Code: errcode.DeadlineExceeded})
		rejection.Time = rejection.Time.Add(delay)
		if err := errors.Join(table.Write(t.Context(), rejection), table.Write(t.Context(), trade(t, id, "", "a", "b", nil))); err != nil {
			t.Fatal(err)
		}
		if e, _, err := table.Find(t.Context(), id); err != nil || e.State != logreader.StateCommitted {
			t.Errorf("%s: Find returned %q, %v", name, e.State, err)
		}
		if found, _, err := table.Search(t.Context(), history.Query{Limit: 10}); err != nil || len(found) != 1 ||
			found[0].State != logreader.StateCommitted {
			t.Errorf("%s: Search returned %v, %v", name, found, err)
		}
	}
}

// BenchmarkWrite measures the recorder's CPU time and the total time, including the database's, per
// trade among 1,000 characters.
func BenchmarkWrite(b *testing.B) {
	table, _ := open(b)
	const batch = 10_000
	records := make([]logrecord.Record, batch)
	for i := range records {
		key := func() string { return fmt.Sprintf("0199f3a0-5c1e-7c44-9d7e-%012d", rand.IntN(1000)) }
		records[i] = trade(b, history.IDAt(time.Now(), i), "", key(), key(), nil)
	}
	cpu := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	used := cpu()
	for b.Loop() {
		if err := table.Write(b.Context(), records...); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64((cpu()-used).Nanoseconds())/float64(b.N)/batch, "ns-own/entry")
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/batch, "ns/entry")
}

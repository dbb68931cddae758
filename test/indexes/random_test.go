package indexes

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ticketType returns a value of the field that orders an owner's tickets. It is so long that a page holds two to four.
func ticketType(n int) string { return fmt.Sprintf("%0800d", n) }

const ticketTypes = 300

// ticketRange is a random range of an owner's tickets.
type ticketRange struct {
	Owner           string
	Low, High       int
	Strict, Reverse bool
	Skip, Limit     int
}

func randomRange(rng *rand.Rand) ticketRange {
	low := rng.IntN(ticketTypes)
	return ticketRange{fmt.Sprint("o", rng.IntN(2)), low, low + rng.IntN(ticketTypes), rng.IntN(2) == 0,
		rng.IntN(2) == 0, rng.IntN(20), 1 + rng.IntN(12)}
}

// in returns the range without its skip and limit.
func (q ticketRange) in(tx txn.Tx) concern.Range[string, *indexed.Ticket, string] {
	r := indexed.Tickets(tx).ByOwner(&q.Owner).AtLeast(ticketType(q.Low)).AtMost(ticketType(q.High))
	if q.Strict {
		r = r.Above(ticketType(q.Low)).Below(ticketType(q.High))
	}
	if q.Reverse {
		r = r.Reverse()
	}
	return r
}

// query returns the keys of the range without its skip and limit.
func (q ticketRange) query(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	order := map[bool]string{false: `type DESC, id COLLATE "C"`, true: `type, id COLLATE "C" DESC`}[q.Reverse]
	rows, _ := conn.Query(ctx,
		"SELECT id FROM ticket WHERE owner = $1 AND type BETWEEN $2 AND $3 AND NOT ($4 AND type IN ($2, $3)) ORDER BY "+order,
		q.Owner, ticketType(q.Low), ticketType(q.High), q.Strict)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// scanTickets returns the keys and the count of a range. It fails unless the ranks agree with the scan.
func scanTickets(tx txn.Tx, q ticketRange) (*rkcyv1.IndexKeys, error) {
	r, out := q.in(tx), &rkcyv1.IndexKeys{}
	for ticket, err := range r.Skip(q.Skip).Limit(q.Limit).All() {
		if err != nil {
			return nil, err
		}
		out.Keys = append(out.Keys, ticket.GetId())
	}
	if last := len(out.GetKeys()) - 1; last >= 0 {
		rank, err := r.Rank(out.GetKeys()[last])
		if err != nil {
			return nil, err
		}
		at, err := r.At(rank)
		if err != nil {
			return nil, err
		}
		if rank != q.Skip+last || at.GetId() != out.GetKeys()[last] {
			return nil, txn.Errorf(errcode.Internal, "%+v: the last of %v has rank %d, at which there is %s",
				q, out.GetKeys(), rank, at.GetId())
		}
	}
	count, err := r.Count().Get()
	out.Count = uint64(count)
	return out, err
}

// churnTickets creates some tickets, moves and deletes others while it scans them, checks a range, and may then abort.
func churnTickets(tx txn.Tx, creates *wrapperspb.Int32Value) (*rkcyv1.IndexKeys, error) {
	rng, tickets := tx.Rand(), indexed.Tickets(tx)
	random := func(id string) *indexed.Ticket {
		return &indexed.Ticket{Id: id, Owner: new(fmt.Sprint("o", rng.IntN(2))), Type: ticketType(rng.IntN(ticketTypes))}
	}
	for range creates.GetValue() {
		tickets.Create(random(tx.NewKey()))
	}
	q := randomRange(rng)
	for ticket, err := range q.in(tx).Limit(q.Limit).All() {
		switch {
		case err != nil:
			return nil, err
		case rng.IntN(2) == 0:
			tickets.Delete(ticket.GetId())
		default:
			tickets.Update(random(ticket.GetId()), "owner", "type")
		}
	}
	out, err := scanTickets(tx, randomRange(rng))
	if err == nil && rng.IntN(4) == 0 {
		err = txn.Errorf(errcode.FailedPrecondition, "aborted on purpose")
	}
	return out, err
}

// Two processors with small caches change deep trees, and one is killed in each round. Scans, counts and ranks then
// agree with SQL on the indexed table.
func TestRandomRangesMatchSQL(t *testing.T) {
	rounds, seed := 4, uint64(time.Now().UnixNano())
	if testing.Short() {
		rounds = 1
	}
	t.Logf("seed %d", seed)
	churn := txn.NewFunction("churn", churnTickets)
	scan := txn.NewFunction("scan", func(tx txn.Tx, in *wrapperspb.BytesValue) (*rkcyv1.IndexKeys, error) {
		var q ticketRange
		if err := json.Unmarshal(in.GetValue(), &q); err != nil {
			return nil, err
		}
		return scanTickets(tx, q)
	})
	app, dsn, rng := depotApplication(), platformtest.Database(t), rand.New(rand.NewPCG(seed, 0))
	app.Functions = append(app.Functions, churn, scan)
	p := platformtest.Start(t, platformtest.Config{
		Application: app, Processors: 2, ActiveProcessors: 2, DSN: dsn, CacheBytes: 1 << 20, DisablePreload: true,
		Timeout: 3 * time.Minute, // Verify decodes every version of every page, which is slow with the race detector
	})
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	change := func(creates int32) {
		_, err := txn.Do(t.Context(), p, txn.Invoke[*rkcyv1.IndexKeys](churn, wrapperspb.Int32(creates)))
		if code := txn.CodeOf(err); err != nil && code != errcode.Unavailable && code != errcode.DeadlineExceeded &&
			!strings.Contains(err.Error(), "on purpose") {
			t.Error(err)
		}
	}
	running, found := slices.Clone(p.Processors), 0
	for round := range rounds {
		for range 4 {
			change(100)
		}
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for range 6 {
					change(2)
				}
			})
		}
		change(2)
		running[round%2].Kill()
		running[round%2] = p.StartProcessor()
		clients.Wait()
		p.Idle()
		for range 25 {
			q := randomRange(rng)
			want, err := q.query(t.Context(), conn)
			if err != nil {
				t.Fatal(err)
			}
			in, _ := json.Marshal(q) // cannot fail
			var got *rkcyv1.IndexKeys
			awaitActive(t, func() (err error) {
				got, err = txn.Do(t.Context(), p, txn.Invoke[*rkcyv1.IndexKeys](scan, wrapperspb.Bytes(in)))
				return err
			})
			window := want[min(q.Skip, len(want)):min(q.Skip+q.Limit, len(want))]
			found += len(window)
			if got.GetCount() != uint64(len(want)) || !slices.Equal(got.GetKeys(), window) {
				t.Fatalf("%+v: got %v, but SQL has %v of %d", q, got, window, len(want))
			}
		}
	}
	var pages, bytes int
	if err := conn.QueryRow(t.Context(), "SELECT count(*), sum(length(entries)) FROM ticket_by_owner").Scan(&pages, &bytes); err != nil {
		t.Fatal(err)
	}
	t.Logf("compared %d keys; the index has %d pages with %d bytes", found, pages, bytes)
	if !testing.Short() && (found == 0 || bytes < 1<<20) {
		t.Error("the lists are too short for eviction")
	}
	p.Verify()
}

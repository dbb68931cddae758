package engine_test

import (
	"fmt"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// ticket returns the ith ticket. Its key is as long as a UUID, and its place in the queue is pseudorandom.
func ticket(i int) *indexed.Ticket {
	return &indexed.Ticket{Id: fmt.Sprintf("%036d", i), Score: float64(i * 2654435761 % (1 << 32))}
}

// queueOf returns applications that use a list of n entries, by the name of their operation. Inserts have built the list.
func queueOf(n int) map[string]*benchApp {
	const pending = 512 // inserted tickets that have yet to be deleted; more than the transactions in flight
	d, pages := indexed.NewTicket(nil), map[string]proto.Message{}
	d.Indexes = d.Indexes[:1]
	n -= pending / 2
	for i := range n {
		insert(pages, d.Indexes[0], ticket(i), ticket(i).GetId())
	}
	type number = *wrapperspb.Int64Value
	scan := txn.NewFunction("scan", func(tx txn.Tx, in number) (number, error) {
		queue := indexed.Tickets(tx).Queue()
		ten, err := queue.After(queue.Cursor(ticket(int(in.GetValue())))).Limit(10).List()
		return wrapperspb.Int64(int64(len(ten))), err
	})
	rank := txn.NewFunction("rank", func(tx txn.Tx, in number) (number, error) {
		rank, err := indexed.Tickets(tx).Queue().Rank(ticket(int(in.GetValue())).GetId())
		return wrapperspb.Int64(int64(rank)), err
	})
	app := func(request func(i int) txn.Step) *benchApp {
		i := -1
		return &benchApp{
			concerns: []rkcyimpl.Concern{d}, functions: []txn.Function{scan, rank},
			row: func(name, key string) proto.Message {
				if i, err := strconv.Atoi(key); name == d.Name && err == nil && i < n {
					return ticket(i)
				}
				return pages[key]
			},
			request: func() txn.Step { i++; return request(i) },
		}
	}
	read := func(f txn.Function) *benchApp {
		return app(func(i int) txn.Step { return txn.Invoke[number](f, wrapperspb.Int64(int64(i%costWarmup%n))).Step })
	}
	return map[string]*benchApp{"scan": read(scan), "rank": read(rank), "insert": app(func(i int) txn.Step {
		if i%2 == 1 && i > pending { // every other transaction removes an entry, so that the list keeps its length
			return indexed.TicketDelete(ticket(n + (i-pending)/2).GetId()).Step
		}
		if i%2 == 1 {
			return indexed.TicketRead(ticket(0).GetId()).Step
		}
		t := ticket(n + i/2)
		t.Score = ticket(n + i/2%(costWarmup/2)).GetScore()
		return indexed.TicketCreate(t).Step
	})}
}

// costWarmup is the number of transactions after which the operations repeat their places in the list, so that the
// cache has their pages.
const costWarmup = 10_000

// usedCPU returns the CPU time of the process so far.
func usedCPU(b testing.TB) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// cost returns the bytes of the journal, the visited instances and the CPU time per transaction.
func (a *benchApp) cost(b testing.TB, n int) (bytes, instances float64, cpu time.Duration) {
	stats, _ := a.run(b, costWarmup, n, 1, func() {
		runtime.GC()
		a.journalBytes, cpu = 0, usedCPU(b)
	})
	return float64(a.journalBytes) / float64(n), float64(stats.Visits) / float64(costWarmup+n), (usedCPU(b) - cpu) / time.Duration(n)
}

// BenchmarkIndex measures the work of one engine for an operation on a list. Run it with a fixed count, such as
// -benchtime 50000x, and compare the CPU times.
func BenchmarkIndex(b *testing.B) {
	for _, entries := range []int{1000, 1_000_000} {
		apps := queueOf(entries)
		for _, name := range []string{"insert", "scan", "rank"} {
			b.Run(fmt.Sprint(name, "/", entries), func(b *testing.B) {
				if b.N == 1 { // the trial run would use up the requests
					return
				}
				bytes, instances, cpu := apps[name].cost(b, b.N)
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(float64(cpu), "cpu-ns/op")
				b.ReportMetric(bytes, "journal-B/op")
				b.ReportMetric(instances, "instances/op")
			})
		}
	}
}

func TestMillionEntriesCostAtMostTwiceAThousand(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a list of a million entries")
	}
	small, large := queueOf(1000), queueOf(1_000_000)
	for name := range small {
		bytes, instances, _ := small[name].cost(t, 2000)
		moreBytes, moreInstances, _ := large[name].cost(t, 2000)
		t.Logf("%s: %.0f and %.0f bytes, %.1f and %.1f instances", name, bytes, moreBytes, instances, moreInstances)
		if moreBytes > 2*bytes || moreInstances > 2*instances {
			t.Errorf("%s costs more than twice as much", name)
		}
	}
}

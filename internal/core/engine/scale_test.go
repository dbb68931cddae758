package engine_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// scaled is an operation whose size is a number of items.
type scaled struct {
	name  string
	usual int
	// app returns an application whose every request handles n items. If it has callers, each request is an item.
	app func(n int) *benchApp
}

func scaledOperations() []scaled {
	return []scaled{
		{"instances", 1000, updateOfMany}, {"waiters", 500, waitersOnOneKey}, {"timers", 100, timersOnOneInstance},
		{"elements", 100, largeRepeatedField}, {"children", 300, parentWithChildren}, {"scan", 1000, longScan},
	}
}

// repeating makes an application call f again and again, one call at a time, with the number of earlier calls.
func repeating(a *benchApp, f func(tx txn.Tx, round int) error) *benchApp {
	type number = *wrapperspb.Int64Value
	function := txn.NewFunction("f", func(tx txn.Tx, in number) (number, error) { return in, f(tx, int(in.GetValue())) })
	round := int64(-1)
	a.functions, a.callers = []txn.Function{function}, 1
	a.request = func() txn.Step {
		round++
		return txn.Invoke[number](function, wrapperspb.Int64(round)).Step
	}
	return a
}

// unindexedTickets returns an application in which every ticket exists.
func unindexedTickets() *benchApp {
	d := indexed.NewTicket(nil)
	d.Indexes = nil
	return &benchApp{concerns: []rkcyimpl.Concern{d}, row: func(_, key string) proto.Message { return &indexed.Ticket{Id: key} }}
}

func updateOfMany(n int) *benchApp {
	return repeating(unindexedTickets(), func(tx txn.Tx, round int) error {
		for i := range n {
			indexed.Tickets(tx).Update(&indexed.Ticket{Id: strconv.Itoa(i), Size: uint64(round)}, "size")
		}
		return nil
	})
}

func waitersOnOneKey(n int) *benchApp {
	a, i := rpgTrades(0), 0
	a.callers = n
	a.request = func() txn.Step {
		i++
		return rpgv1.RpgServiceTrade(&rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "banker", Currency: &rpgv1.Currency{Gold: 5}},
			Rhs: &rpgv1.TradeSide{CharacterId: strconv.Itoa(i % 100), Currency: &rpgv1.Currency{Faction_0: 3}},
		}).Step
	}
	return a
}

func timersOnOneInstance(n int) *benchApp {
	later := time.Now().Add(time.Hour)
	return repeating(unindexedTickets(), func(tx txn.Tx, _ int) error {
		for i := range n {
			indexed.Tickets(tx).ScheduleCall("one", strconv.Itoa(i), indexed.TicketDelete("other").At(later))
		}
		return nil
	})
}

func largeRepeatedField(n int) *benchApp {
	a := rpgTrades(0)
	a.row = func(_, key string) proto.Message {
		c := &rpgv1.Character{Id: key, PlayerId: "p", Fullname: key, Active: true, Currency: &rpgv1.Currency{}}
		for i := range n {
			c.Items = append(c.Items, &rpgv1.Item{Id: strconv.Itoa(i), Description: "a sword"})
		}
		return c
	}
	return repeating(a, func(tx txn.Tx, _ int) error {
		_, err := rpgv1.Characters(tx).CreditFunds("one", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1}}).Get()
		return err
	})
}

// parentWithChildren alternately creates and deletes a parent with its children.
func parentWithChildren(n int) *benchApp {
	a := &benchApp{
		concerns: []rkcyimpl.Concern{relation.NewCompany(nil), relation.NewEmployee(nil)},
		row:      func(string, string) proto.Message { return nil },
	}
	a.concerns[0].Unique = nil
	a.created = []string{relation.CompanyConcern, relation.EmployeeConcern}
	for _, x := range a.concerns[1].Indexes {
		a.created = append(a.created, x.Name)
	}
	return repeating(a, func(tx txn.Tx, round int) error {
		companies, employees := relation.Companies(tx), relation.Employees(tx)
		if round%2 == 0 {
			companies.Create(&relation.Company{Id: "acme"})
			for i := range n {
				employees.Create(&relation.Employee{Id: strconv.Itoa(i), CompanyId: "acme"})
			}
			return nil
		}
		keys, err := employees.ByCompanyId("acme").Keys().Get()
		for _, key := range keys {
			employees.Delete(key)
		}
		companies.Delete("acme")
		return err
	})
}

func longScan(n int) *benchApp {
	d, rows := indexed.NewTicket(nil), map[string]proto.Message{}
	d.Indexes = d.Indexes[:1]
	for i := range n {
		t := ticket(i)
		insert(rows, d.Indexes[0], t, t.GetId())
		rows[t.GetId()] = t
	}
	a := &benchApp{concerns: []rkcyimpl.Concern{d}, row: func(_, key string) proto.Message { return rows[key] }}
	return repeating(a, func(tx txn.Tx, _ int) error {
		all, err := indexed.Tickets(tx).Queue().List()
		if err == nil && len(all) != n {
			err = fmt.Errorf("the scan has returned %d tickets, want %d", len(all), n)
		}
		return err
	})
}

// itemCost is what one item of an operation costs an engine.
type itemCost struct{ cpuNs, heapBytes, journalBytes float64 }

// cost runs the operation with n items an even number of times.
func (s scaled) cost(t testing.TB, n, times int) itemCost {
	a, workers, requests := s.app(n), int32(1), 1
	if a.callers > 1 { // only transactions that span workers take locks
		workers, requests = 2, n
	}
	var before, after runtime.MemStats
	var began time.Duration
	a.run(t, 2*requests, times*requests, workers, func() {
		runtime.GC()
		runtime.ReadMemStats(&before)
		a.journalBytes, began = 0, usedCPU(t)
	})
	cpu, items := usedCPU(t)-began, float64(n*times)
	runtime.ReadMemStats(&after)
	return itemCost{float64(cpu) / items, float64(after.TotalAlloc-before.TotalAlloc) / items, float64(a.journalBytes) / items}
}

// BenchmarkScale measures operations at their usual size, and at ten times that. Run it with -benchtime 1x.
func BenchmarkScale(b *testing.B) {
	for _, s := range scaledOperations() {
		for _, factor := range []int{1, 10} {
			b.Run(fmt.Sprint(s.name, "/", factor*s.usual), func(b *testing.B) {
				c := s.cost(b, factor*s.usual, 20/factor*b.N)
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(c.cpuNs, "cpu-ns/item")
				b.ReportMetric(c.heapBytes, "heap-B/item")
				b.ReportMetric(c.journalBytes, "journal-B/item")
			})
		}
	}
}

func TestTimersOnOneInstanceTakeLinearMemory(t *testing.T) {
	s := scaled{app: timersOnOneInstance}
	if few, many := s.cost(t, 100, 2), s.cost(t, 1000, 2); many.heapBytes > 1.25*few.heapBytes {
		t.Errorf("a timer allocates %.0f bytes among 100, and %.0f among 1,000", few.heapBytes, many.heapBytes)
	}
}

// leaderboard returns an application whose every request gives one of n players a random score.
func leaderboard(n int) *benchApp {
	const maxScore = 1_000_000
	d, rows, random := indexed.NewTicket(nil), map[string]proto.Message{}, rand.New(rand.NewPCG(1, 2))
	d.Indexes = d.Indexes[:1]
	d.Indexes[0].Order = func(m proto.Message) []byte { // as for an int64
		return binary.BigEndian.AppendUint64(nil, m.(*indexed.Ticket).GetSize()|1<<63)
	}
	player := func(i int) *indexed.Ticket {
		return &indexed.Ticket{Id: "s" + strconv.Itoa(i), Size: random.Uint64N(maxScore)}
	}
	for i := range n {
		p := player(i)
		insert(rows, d.Indexes[0], p, p.GetId())
		rows[p.GetId()] = p
	}
	return &benchApp{
		concerns: []rkcyimpl.Concern{d}, callers: 1, row: func(_, key string) proto.Message { return rows[key] },
		request: func() txn.Step { return indexed.TicketUpdate(player(random.IntN(n)), "size").Step },
	}
}

// The limits are for the journal before compression. They include the instance and the outcome record.
func TestMoveInIndexLogsLittle(t *testing.T) {
	const moves = 300
	for entries, limit := range map[int]int{10_000: 2400, 100_000: 2950} {
		a := leaderboard(entries)
		a.run(t, 50, moves, 1, func() { a.journalBytes = 0 })
		t.Logf("%d entries: %d bytes", entries, a.journalBytes/moves)
		if a.journalBytes/moves > limit {
			t.Errorf("a move among %d entries logs %d bytes, want at most %d", entries, a.journalBytes/moves, limit)
		}
	}
}

package chaos

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"
)

// networks cuts processes off from the brokers and the database, in both
// directions and in one, for longer than a session.
func networks(t *testing.T) {
	a := shared(t)
	type way struct {
		name string
		link *link
		// shared: with the partitions of the processor that is cut off.
		shared bool
	}
	var ways []way
	edgeKafka, throughEdge := a.throughKafka()
	processorKafka, throughProcessor := a.throughKafka()
	storageKafka, throughStorage := a.throughKafka()
	processorDB, dbProcessor := a.throughPostgres()
	storageDB, dbStorage := a.throughPostgres()
	ways = append(ways,
		way{"processor and broker", processorKafka.link, true}, way{"edge and broker", edgeKafka.link, false},
		way{"storage and broker", storageKafka.link, false}, way{"processor and database", processorDB.link, true}, way{"storage and database", storageDB.link, false},
	)
	edges := []*process{a.launch("edge-1", edger, throughEdge), a.launch("edge-2", edger)}
	processors := []*process{
		a.launch("processor-1", processor, throughProcessor, dbProcessor).await(), a.launch("processor-2", processor).await(),
	}
	a.launch("storage", storer, throughStorage, dbStorage).await()
	l := startLoad(t, edges...)
	rng := source(5)
	for _, w := range ways {
		for i, direction := range []string{"both ways", "requests only", "answers only", "connections closed"} {
			l.succeed(20)
			if w.shared { // else it has nothing that could be missed
				shareOut(t, processors...)
			}
			switch i {
			case 0:
				w.link.cut(true, true)
			case 1:
				w.link.cut(true, false)
			case 2:
				w.link.cut(false, true)
			default:
				w.link.shut(true)
			}
			began := time.Now()
			l.succeed(30) // while it is cut
			meanwhile := time.Since(began)
			wait := session + time.Duration(rng.IntN(2000))*time.Millisecond - meanwhile
			if wait > 0 {
				<-time.After(wait)
			}
			w.link.heal()
			began = time.Now()
			l.succeed(30)
			t.Logf("%s, %s: operations went on after %v, and after the end within %v", w.name, direction,
				meanwhile.Round(10*time.Millisecond), time.Since(began).Round(10*time.Millisecond))
		}
	}
	l.stop()
	l.verify(a, 600, edges...)
}

// served finds how many partitions a processor says that it serves, and how many of
// them are being restored.
var served = regexp.MustCompile(` Partitions:(\d+) Restoring:(\d+) `)

// shareOut returns once each processor serves some of the partitions, and they are
// at one about whose they are. What they said before does not count.
func shareOut(t testing.TB, processors ...*process) {
	t.Helper()
	said := func(p *process) [][]string { return served.FindAllStringSubmatch(p.log(64<<20), -1) }
	before := map[*process]int{}
	for _, p := range processors {
		before[p] = len(said(p))
	}
	eventually(t, "each processor serves partitions", func() error {
		sum := 0
		for _, p := range processors {
			all := said(p)
			if len(all) < before[p]+2 { // the first one may be older
				return fmt.Errorf("%s says nothing", p.name)
			}
			last := all[len(all)-1]
			n, err := strconv.Atoi(last[1])
			if err != nil || n == 0 || last[2] != "0" {
				return fmt.Errorf("%s:%s", p.name, last[0])
			}
			sum += n
		}
		if sum != len(concerns)*partitions {
			return fmt.Errorf("they have %d partitions", sum)
		}
		return nil
	})
}

package faults

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// linkFault is a way to interrupt a link. link.heal ends it.
type linkFault struct {
	name   string
	inject func(*link)
}

func linkFaults() []linkFault {
	return []linkFault{
		{"both ways", func(l *link) { l.cut(true, true) }},
		{"requests only", func(l *link) { l.cut(true, false) }},
		{"answers only", func(l *link) { l.cut(false, true) }},
		{"connections closed", func(l *link) { l.shut(true) }},
	}
}

// networks disconnects processes from the brokers and the database, in one or both directions, for
// longer than the session timeout.
func networks(t *testing.T) {
	a := shared(t, allActive)
	type way struct {
		name string
		link *link
		// shared is true if the link belongs to a processor. The test must then wait until that
		// processor owns some partitions before it injects the fault.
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
		way{"storage and broker", storageKafka.link, false}, way{"processor and database", processorDB.link, true},
		way{"storage and database", storageDB.link, false},
	)
	edges := []*process{a.launch("edge-1", edger, throughEdge), a.launch("edge-2", edger)}
	processors := []*process{
		a.launch("processor-1", processor, throughProcessor, dbProcessor).await(), a.launch("processor-2", processor).await(),
	}
	a.launch("storage", storer, throughStorage, dbStorage).await()
	l := startLoad(t, edges...)
	rng := source(5)
	for _, w := range ways {
		for _, f := range linkFaults() {
			l.succeed(20)
			if w.shared { // cutting off a processor that owns no partitions would have no effect
				shareOut(t, processors...)
			}
			f.inject(w.link)
			began := time.Now()
			l.succeed(30) // operations must succeed while the link is down
			meanwhile := time.Since(began)
			wait := session + time.Duration(rng.IntN(2000))*time.Millisecond - meanwhile
			if wait > 0 {
				<-time.After(wait)
			}
			w.link.heal()
			began = time.Now()
			l.succeed(30)
			t.Logf("%s, %s: 30 operations succeeded in %v during the fault, and in %v after it", w.name, f.name,
				meanwhile.Round(10*time.Millisecond), time.Since(began).Round(10*time.Millisecond))
		}
	}
	l.stop()
	l.verify(a, 600, edges...)
}

// served matches a processor's status line, and captures its numbers of owned and restoring
// partitions.
var served = regexp.MustCompile(` Partitions:(\d+) Restoring:(\d+) `)

// shareOut waits until each processor serves some partitions, and together they serve all of them.
// It ignores status lines from before the call.
func shareOut(t testing.TB, processors ...*process) {
	t.Helper()
	said := func(p *process) [][]string { return served.FindAllStringSubmatch(p.log(64<<20), -1) }
	before := map[*process]int{}
	for _, p := range processors {
		before[p] = len(said(p))
	}
	testkit.Eventually(t, "each processor serves partitions", func() error {
		sum := 0
		for _, p := range processors {
			all := said(p)
			if len(all) < before[p]+2 { // the first new line may have been sampled before the call
				return fmt.Errorf("%s has logged no new status", p.name)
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

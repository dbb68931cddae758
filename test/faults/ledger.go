package faults

import (
	"maps"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// ledger divides the change feed among loads that follow each other on one platform, each with its
// own instances. It keeps the operations only of the loads that have not been verified yet, so a
// long run needs little memory.
type ledger struct {
	reader feedReader
	// open holds the feed of each unverified load, by the prefix of its keys.
	open map[string]*feed
	// closed holds the final state of the instances of all verified loads. Its faults are the changes
	// that belong to no open load.
	closed *feed
}

func newLedger() *ledger { return &ledger{open: map[string]*feed{}, closed: newFeed()} }

// add adds a change to the feed of its load.
func (g *ledger) add(r logrecord.Record, o isolation.Object, now row) error {
	for prefix, f := range g.open {
		if strings.HasPrefix(o.Key, prefix) {
			return f.add(r, o, now)
		}
	}
	g.closed.fault("%s[%d]@%d: %v changed to %q, although no client uses it", r.Topic, r.Partition, r.Offset, o, tail(now.entries))
	return nil
}

// close forgets the operations of a load. Any later change of its instances is a violation.
func (g *ledger) close(prefix string) {
	maps.Copy(g.closed.last, g.open[prefix].last)
	delete(g.open, prefix)
}

// verify is like load.verify, for a stopped load whose requests have all ended. Other loads may be
// running. It closes the load's feed.
func (g *ledger) verify(a *arena, l *load, edges []*process) (report *isolation.Report, replayed int) {
	t := a.t
	t.Helper()
	replayed = l.replay(edges)
	l.readAll(edges[0])
	f := g.open[l.prefix]
	// A change may reach the feed after its response has reached the client.
	testkit.Eventually(t, "the feed matches the processors", func() error {
		if err := g.reader.read(t.Context(), a.stream(), a.site, g.add); err != nil || len(f.faults) > 0 {
			return err
		}
		return l.compareEdge(edges[0], f)
	})
	f.faults, g.closed.faults = append(f.faults, g.closed.faults...), nil
	report, _ = l.compare(a, f, edges)
	g.close(l.prefix)
	l.ops, l.recorder = nil, nil // the test's cleanup functions keep l alive
	return report, replayed
}

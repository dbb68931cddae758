package faults

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
)

// logRouting kills processors with "routing: log", and checks that every transaction has travelled through the process
// topics, although an edge shares its process with a processor. It then keeps killing while it changes the routing.
func logRouting(t *testing.T) {
	a := shared(t, allActive)
	a.setRouting(topology.RoutingLog)
	steady, victim := a.launch("steady", node.AllRoles()), a.launch("victim", processor)
	victim.await()
	l := startLoad(t, steady.await())
	rng, kills := source(1), 0
	strike := func() {
		l.succeed(50 + rng.IntN(50))
		victim.kill()
		kills++
		victim = a.launch(fmt.Sprintf("victim-%d", kills), processor).await()
	}
	during(t, *duration/2, strike)
	l.succeed(50)
	names := a.site.platform().Names()
	for _, c := range concerns {
		if err := audit.CheckVisited(t.Context(), a.stream(), names.ProcessTopic(c), names.StorageTopic(c), partitions); err != nil {
			t.Error(err)
		}
	}

	changes := 0
	for end := time.Now().Add(*duration / 2); changes < 2 || time.Now().Before(end); changes++ {
		a.setRouting([]string{topology.RoutingDirect, topology.RoutingLog}[changes%2])
		strike()
	}
	l.stop()
	t.Logf("%d kills, and %d changes of the routing", kills, changes)
	l.verify(a, 50*kills, steady)
	// The processors have followed the change: some of the later transactions took the direct route.
	if audit.CheckVisited(t.Context(), a.stream(), names.ProcessTopic(left), names.StorageTopic(left), partitions) == nil {
		t.Error("every visit is in the process topic, although the routing was direct for a while")
	}
}

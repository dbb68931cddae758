package faults

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
	releases "github.com/rocketcycle/rocketcycle/test/internal/release"
)

// upgrade lets the latest release create a platform. Under load, it then does a rolling upgrade (processors first), a
// rollback (edges first), and another upgrade.
func upgrade(t *testing.T) {
	old := releases.Latest().TestBinary(t, "faults", "prepare_child.go")
	before := func(s *site) { s.Program = old }
	a := shared(t, allActive, before)
	a.site.Program = ""
	names := []string{"processor-1", "processor-2", "storage", "edge"}
	roles := map[string]node.Roles{"processor-1": processor, "processor-2": processor, "storage": storer, "edge": edger}
	running := map[string]*process{}
	for _, n := range names {
		running[n] = a.launch(n+"-before", roles[n], before)
	}
	for _, p := range running {
		p.await()
	}
	l := startLoad(t, running["edge"])
	l.succeed(50)
	a.prepare() // today's migrations and configuration
	replace := func(name, suffix string, change ...func(*site)) {
		t.Helper()
		next := a.launch(name+suffix, roles[name], change...).await()
		l.succeed(15) // while both versions are running
		if name == "edge" {
			l.replace(0, next)
			l.succeed(5)
		}
		running[name].stop()
		running[name] = next
		l.succeed(15)
	}
	for _, n := range names {
		replace(n, "-after")
	}
	t.Log("upgraded")
	for i := range names {
		replace(names[len(names)-1-i], "-back", before)
	}
	t.Log("rolled back")
	for _, n := range names {
		replace(n, "-again")
	}
	t.Log("upgraded again")
	l.stop()
	l.verify(a, 300, running["edge"])
}

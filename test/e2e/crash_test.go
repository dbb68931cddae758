package e2e

import "testing"

// trades returns the number of trades that a test should run: the given number, or at most 300
// with -short.
func trades(t testing.TB, full int) int {
	if testing.Short() {
		return min(full, 300)
	}
	return full
}

// Random trades take effect once although the process is killed and restarted midway.

func TestEmbeddedKillUnderLoad(t *testing.T) {
	if testing.Short() {
		t.Skip("with -short, TestServersKillUnderLoad and TestEmbeddedRestart cover this")
	}
	t.Parallel()
	killUnderLoad(t, newEmbedded(t))
}

func TestServersKillUnderLoad(t *testing.T) {
	t.Parallel()
	killUnderLoad(t, newServers(t))
}

func killUnderLoad(t *testing.T, s *system) {
	n := trades(t, 20_000)
	p := s.start()
	w := newWorkload(t, p.client(), 100, n)
	w.edges.add(p.client())
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()

	w.after(n / 2)
	p.kill()
	w.edges.remove(p.client())
	again := s.start()
	w.edges.add(again.client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, again.client())
	again.stop()
}

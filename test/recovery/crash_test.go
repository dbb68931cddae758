package recovery

import (
	"fmt"
	"strings"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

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
	killUnderLoad(t, programtest.NewEmbedded(t))
}

func TestServersKillUnderLoad(t *testing.T) {
	t.Parallel()
	killUnderLoad(t, programtest.NewServers(t))
}

func killUnderLoad(t *testing.T, s *programtest.Platform) {
	n := trades(t, 20_000)
	p := s.Start()
	w := newWorkload(t, p.Client(), 100, n)
	w.edges.add(p.Client())
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()

	w.after(n / 2)
	p.Kill()
	w.edges.remove(p.Client())
	again := s.Start()
	w.edges.add(again.Client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, again.Client())
	again.Stop()
}

// Lists do not wait for the session of a storage worker whose process was killed.
func TestListShowsWriteSoonAfterKill(t *testing.T) {
	programtest.LongDrill(t)
	// With such a session, the test can tell a removal from an expiry even on a busy machine.
	const session = 60 * time.Second
	s := programtest.NewServers(t)
	active := s.Start("--session-timeout", session.String())
	for round := range 3 {
		standby := s.Start("--session-timeout", session.String())
		writeAndList := func(id string) {
			t.Helper()
			if _, err := audit.Call(t.Context(), standby.Client().CreatePlayer,
				&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id}}); err != nil {
				t.Fatal(err)
			}
			list, err := edgev1.NewReadServiceClient(standby.Conn).List(t.Context(), &edgev1.ListRequest{
				Concern: "player", Filter: fmt.Sprintf("id = %q", id), Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
			})
			if err != nil || len(list.GetInstances()) != 1 {
				t.Fatalf("the list after the write of %s: %v, %v", id, list, err)
			}
		}
		var writer string
		testkit.Until(t, "both storage workers have joined", func() bool {
			writer = activeWriter(s, 2)
			return writer != ""
		})
		writeAndList(fmt.Sprint("before", round))
		// The group's assignor does not keep the writer where it was, so the test stops whichever process has it.
		if strings.HasSuffix(writer, fmt.Sprint(":", standby.Addresses.PID)) {
			active, standby = standby, active
		}
		killed := time.Now()
		active.Kill()
		writeAndList(fmt.Sprint("after", round))
		took := time.Since(killed)
		t.Logf("measured: a list showed a new write %.2f s after the kill", took.Seconds())
		if took > session/3 {
			t.Errorf("the list took %v, so it has waited for the session to expire", took)
		}
		active = standby
	}
	active.Stop()
}

// activeWriter returns the client ID of the primary's active storage worker, or "" unless its group has n members.
func activeWriter(s *programtest.Platform, n int) string {
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	if err != nil {
		s.T.Fatal(err)
	}
	defer admin.Close()
	name := s.Names().TargetGroup("main")
	groups, _ := admin.DescribeGroups(s.T.Context(), []string{name})
	for _, m := range groups[name].Members {
		if len(m.Partitions) > 0 && len(groups[name].Members) == n {
			return m.ClientID
		}
	}
	return ""
}

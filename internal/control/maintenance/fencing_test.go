package maintenance

import (
	"log/slog"
	"testing"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// watchedEdge is an edge that does only what the test tells it to, together with the Worker that watches it.
type watchedEdge struct {
	t      *testing.T
	member *rkcyv1.Member
	worker *Worker
}

func watchEdge(t *testing.T) watchedEdge {
	t.Helper()
	log := registrytest.Broker(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(admin.Close)
	e := watchedEdge{t: t, member: &rkcyv1.Member{Id: uuid.NewString(), Roles: []string{"edge"}, Edge: 1}}
	e.worker = New(Config{
		Log: log, Router: topology.NewRouter(v.GetConfig()), Logger: slog.New(slog.DiscardHandler),
		State:  func() *registry.State { return e.state() },
		Failed: func(task string) { t.Errorf("cannot %s", task) },
	}, admin)
	return e
}

func (e watchedEdge) state() *registry.State {
	e.t.Helper()
	s, err := registry.Read(e.t.Context(), e.worker.cfg.Log, e.worker.cfg.Router.Names())
	if err != nil {
		e.t.Fatal(err)
	}
	return s
}

// connect gives the edge a session.
func (e watchedEdge) connect() (disconnect func()) {
	e.t.Helper()
	return registrytest.KeepSession(e.t, e.worker.cfg.Log, e.worker.cfg.Router.Names(), e.member)
}

// isFencedByRound runs the fencing task of a round.
func (e watchedEdge) isFencedByRound() bool {
	e.t.Helper()
	// The edge has left if it has ended its session, so make it a member again.
	e.append("member", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: e.member}})
	if err := e.worker.fenceLateMembers(e.t.Context()); err != nil {
		e.t.Fatal(err)
	}
	return e.state().FencedMember(e.member.GetId()) != nil
}

// acknowledge acknowledges the published version.
func (e watchedEdge) acknowledge() {
	e.t.Helper()
	ack := &rkcyv1.Acknowledgement{Member: e.member.GetId(), Version: e.state().Current.GetVersion()}
	e.append("acknowledgement", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Acknowledgement{Acknowledgement: ack}})
}

func (e watchedEdge) append(key string, record *rkcyv1.PlatformRecord) {
	e.t.Helper()
	if err := registry.Append(e.t.Context(), e.worker.cfg.Log, e.worker.cfg.Router.Names(), key, record); err != nil {
		e.t.Fatal(err)
	}
}

// In each case, the edge is late in the first round, has a session during the rechecks, and has none in the second round.
func TestRecheckForgivesOnlyAnEdgeThatHasRecovered(t *testing.T) {
	for _, c := range []struct {
		name                          string
		startsConnected, acknowledges bool
	}{
		{name: "two separate outages", acknowledges: true},
		{name: "a slow acknowledgement, and then an outage", startsConnected: true, acknowledges: true},
		{name: "a session without an acknowledgement"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			e := watchEdge(t)
			var disconnect func()
			if c.startsConnected {
				disconnect = e.connect()
			}
			if e.isFencedByRound() {
				t.Fatal("the first round has fenced the edge")
			}
			if !c.startsConnected {
				disconnect = e.connect()
			}
			if c.acknowledges {
				e.acknowledge()
			}
			e.worker.awaitRound(t.Context(), 0)
			disconnect()
			if fenced := e.isFencedByRound(); fenced == c.acknowledges {
				t.Fatalf("the second round has fenced the edge: %t", fenced)
			}
			e.worker.awaitRound(t.Context(), 0)
			if !e.isFencedByRound() {
				t.Fatal("an outage of two rounds has not fenced the edge")
			}
		})
	}
}

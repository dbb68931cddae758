package maintenance

import (
	"log/slog"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// watchedEdge is a member that never acknowledges a version, together with the Worker that watches it.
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
	record := &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: e.member}}
	if err := registry.Append(e.t.Context(), e.worker.cfg.Log, e.worker.cfg.Router.Names(), "member", record); err != nil {
		e.t.Fatal(err)
	}
	if err := e.worker.fenceLateMembers(e.t.Context()); err != nil {
		e.t.Fatal(err)
	}
	return e.state().FencedMember(e.member.GetId()) != nil
}

// awaitRound waits for a round that begins after exactly one recheck.
func (e watchedEdge) awaitRound() {
	tick, recheck := make(chan time.Time), make(chan time.Time)
	go func() {
		recheck <- time.Time{}
		tick <- time.Time{}
	}()
	e.worker.awaitRound(e.t.Context(), tick, func(time.Duration) <-chan time.Time { return recheck })
}

// An edge that has no session in two consecutive rounds is not fenced if it had one in between.
func TestReconnectedEdgeIsForgiven(t *testing.T) {
	t.Parallel()
	e := watchEdge(t)
	if e.isFencedByRound() {
		t.Fatal("the first round has fenced the edge")
	}
	disconnect := e.connect()
	e.awaitRound()
	disconnect()
	if e.isFencedByRound() {
		t.Fatal("two separate outages have fenced the edge")
	}
	e.awaitRound()
	if !e.isFencedByRound() {
		t.Fatal("an outage of two rounds has not fenced the edge")
	}
}

func TestSessionDoesNotExcuseMissingAcknowledgement(t *testing.T) {
	member := []*rkcyv1.Member{{Id: "a"}}
	var late lateMembers
	late.advance(1, &registry.AckReport{Missing: member})
	late.forgive(map[string]bool{"a": true})
	if len(late.advance(1, &registry.AckReport{Missing: member})) != 1 {
		t.Error("a member that ignores the version has been forgiven")
	}
}

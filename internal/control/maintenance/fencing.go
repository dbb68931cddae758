package maintenance

import (
	"context"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// lateness is the reason why a member is late.
type lateness int

const (
	unacknowledged lateness = iota + 1 // it has a session, but has not acknowledged the published version
	disconnected                       // it is an edge without a session
)

// lateMembers remembers which members were late in the previous round. The zero value has none.
type lateMembers struct {
	version uint64              // the version that was published then
	reasons map[string]lateness // by member ID
}

// advance records the report of a new round, and returns the members that were also late in the previous one.
func (l *lateMembers) advance(version uint64, report *registry.AckReport) (lateAgain []*rkcyv1.Member) {
	previous := *l
	*l = lateMembers{version: version, reasons: map[string]lateness{}}
	for _, m := range report.Missing {
		l.reasons[m.GetId()] = unacknowledged
	}
	for _, m := range report.Dead {
		l.reasons[m.GetId()] = disconnected
	}
	if previous.version != version {
		return nil
	}
	return slices.DeleteFunc(slices.Concat(report.Missing, report.Dead), func(m *rkcyv1.Member) bool {
		_, wasLate := previous.reasons[m.GetId()]
		return !wasLate
	})
}

// hasDisconnected reports whether any member is late because it had no session.
func (l *lateMembers) hasDisconnected() bool {
	return slices.Contains(slices.Collect(maps.Values(l.reasons)), disconnected)
}

// forgive forgets the members that had no session, and have one now.
func (l *lateMembers) forgive(alive map[string]bool) {
	maps.DeleteFunc(l.reasons, func(id string, reason lateness) bool { return reason == disconnected && alive[id] })
}

// fenceLateMembers fences the members that are late in two consecutive rounds. Fencing after a single round would also
// hit members that have just started, or even all members if the version was published just before the round.
func (w *Worker) fenceLateMembers(ctx context.Context) error {
	version, names := w.cfg.State().Current.GetVersion(), w.cfg.Router.Names()
	report, err := registry.CheckAcks(ctx, w.admin, w.cfg.Log, names, registry.AckQuery{Version: version})
	if err != nil {
		return err
	}
	fence := w.late.advance(version, report)
	for _, m := range fence {
		message := "fencing a process that has not acknowledged the published version"
		if slices.Contains(report.Dead, m) {
			message = "fencing a process that has no session; it has exited, or cannot reach the brokers"
		}
		w.cfg.Logger.Warn(message, "member", m.GetId(), "host", m.GetHost(), "roles", m.GetRoles(), "version", version)
	}
	return registry.FenceMembers(ctx, w.cfg.Log, names, version, w.cfg.Author, fence)
}

// forgiveReconnected stops counting edges as late if they have regained their sessions since the previous round.
// Otherwise, two brief outages that happen to coincide with two rounds would fence a healthy edge.
func (w *Worker) forgiveReconnected(ctx context.Context) error {
	if !w.late.hasDisconnected() {
		return nil
	}
	alive, err := registry.Alive(ctx, w.admin, w.cfg.Router.Names())
	if err != nil {
		return err
	}
	w.late.forgive(alive)
	return nil
}

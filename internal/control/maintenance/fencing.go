package maintenance

import (
	"context"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// lateMembers remembers which members were late in the previous round. A member is late if it has not acknowledged the
// published version, or if it is an edge without a session. The zero value has no members.
type lateMembers struct {
	version uint64 // the version that was published then
	ids     map[string]bool
}

// advance records the members that are late in a new round, and returns those that were already late.
func (l *lateMembers) advance(version uint64, late []*rkcyv1.Member) (lateAgain []*rkcyv1.Member) {
	ids := map[string]bool{}
	for _, m := range late {
		ids[m.GetId()] = true
		if l.version == version && l.ids[m.GetId()] {
			lateAgain = append(lateAgain, m)
		}
	}
	l.version, l.ids = version, ids
	return lateAgain
}

// fenceLateMembers fences the members that are late in two consecutive rounds. Fencing after a single round would also
// hit members that have just started, or even all members if the version was published just before the round.
func (w *Worker) fenceLateMembers(ctx context.Context) error {
	version := w.cfg.State().Current.GetVersion()
	report, err := w.checkAcks(ctx, version)
	if err != nil {
		return err
	}
	fence := w.late.advance(version, slices.Concat(report.Missing, report.Dead))
	for _, m := range fence {
		message := "fencing a process that has not acknowledged the published version"
		if slices.Contains(report.Dead, m) {
			message = "fencing a process that has no session; it has exited, or cannot reach the brokers"
		}
		w.cfg.Logger.Warn(message, "member", m.GetId(), "host", m.GetHost(), "roles", m.GetRoles(), "version", version)
	}
	return registry.FenceMembers(ctx, w.cfg.Log, w.cfg.Router.Names(), version, w.cfg.Author, fence)
}

// forgiveRecovered stops counting members as late if they now have a session and have acknowledged the version.
// Otherwise, two brief faults that happen to coincide with two rounds would fence a healthy process.
func (w *Worker) forgiveRecovered(ctx context.Context) error {
	if len(w.late.ids) == 0 {
		return nil
	}
	report, err := w.checkAcks(ctx, w.late.version)
	if err != nil {
		return err
	}
	for _, m := range report.Acknowledged {
		delete(w.late.ids, m.GetId())
	}
	return nil
}

func (w *Worker) checkAcks(ctx context.Context, version uint64) (*registry.AckReport, error) {
	return registry.CheckAcks(ctx, w.admin, w.cfg.Log, w.cfg.Router.Names(), registry.AckQuery{Version: version})
}

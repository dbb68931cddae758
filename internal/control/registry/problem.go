package registry

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxProblems limits the number of problems in a member record, and maxProblemCause the length of
	// each cause in bytes.
	maxProblems     = 32
	maxProblemCause = 1000
	// problemRefresh is how often a member record is rewritten if only the text of a cause has changed.
	problemRefresh = 30 * time.Second
)

// SetProblems sets the problems that the member publishes. The caller must not modify them afterwards.
func (m *Membership) SetProblems(problems []*rkcyv1.Problem) {
	// Never drop this one. Other processes take its absence to mean that they can hand their work to this member.
	vital := slices.IndexFunc(problems, health.DatabaseUnreachable.Is)
	all := problems
	problems = slices.Clone(all[:min(len(all), maxProblems)])
	if vital >= maxProblems {
		problems[maxProblems-1] = all[vital]
	}
	for i, s := range problems {
		if len(s.GetCause()) > maxProblemCause {
			problems[i] = proto.CloneOf(s)
			problems[i].Cause = strings.ToValidUTF8(s.GetCause()[:maxProblemCause], "") + "…"
		}
	}
	m.problems.Store(&problems)
}

// SetMaintenanceProblem sets a problem that the member publishes in addition to those of SetProblems. Nil
// removes it. The caller must not modify the problem afterwards.
func (m *Membership) SetMaintenanceProblem(s *rkcyv1.Problem) { m.maintenanceProblem.Store(s) }

// publishProblems rewrites the member record if its problems have changed. After an error the session
// continues, and the next call tries again.
func (m *Membership) publishProblems(ctx context.Context) {
	var problems []*rkcyv1.Problem
	if own := m.problems.Load(); own != nil {
		problems = slices.Clip(*own)
	}
	if s := m.maintenanceProblem.Load(); s != nil {
		problems = append(problems, s)
	}
	refresh := time.Since(m.problemsWritten) >= problemRefresh
	same := slices.EqualFunc(problems, m.member.GetProblems(), func(a, b *rkcyv1.Problem) bool {
		return a.GetConcern() == b.GetConcern() && a.GetTarget() == b.GetTarget() && a.GetSource() == b.GetSource() &&
			a.GetReason() == b.GetReason() &&
			slices.Equal(a.GetPartitions(), b.GetPartitions()) && (!refresh || a.GetCause() == b.GetCause())
	})
	if same && !m.problemsUnsure {
		return
	}
	m.member.Problems, m.problemsWritten = problems, time.Now()
	err := m.append(ctx, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: m.member}})
	m.problemsUnsure = err != nil
	if err != nil {
		m.log.Logger.LogAttrs(ctx, slog.LevelDebug, "problems could not be published", slog.Any("error", err))
	}
}

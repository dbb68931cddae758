package registry

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// StallNoProgress is the reason given for a stall that was detected only because an offset stopped
// advancing. Its cause is unknown.
const StallNoProgress = "no_progress"

// StallDeleteDenied is the reason given if the brokers do not let a process delete old records. Such a
// stall belongs to no Concern, and does not affect transactions.
const StallDeleteDenied = "delete_denied"

// StallIssuerKeys is the reason given if an edge or a portal cannot fetch the keys of a token issuer. Such a stall
// belongs to no Concern.
const StallIssuerKeys = "issuer_keys"

// StallRequestsFailing is the reason given if the requests of an edge keep failing because of the platform. Such a
// stall belongs to no Concern.
const StallRequestsFailing = "requests_failing"

const (
	// maxStalls limits the number of stalls in a member record, and maxStallCause the length of
	// each cause in bytes.
	maxStalls     = 32
	maxStallCause = 1000
	// stallRefresh is how often a member record is rewritten if only the text of a cause has changed.
	stallRefresh = 30 * time.Second
)

// SetStalls sets the stalls that the member publishes. The caller must not modify them afterwards.
func (m *Membership) SetStalls(stalls []*rkcyv1.Stall) {
	stalls = slices.Clone(stalls[:min(len(stalls), maxStalls)])
	for i, s := range stalls {
		if len(s.GetCause()) > maxStallCause {
			stalls[i] = proto.CloneOf(s)
			stalls[i].Cause = strings.ToValidUTF8(s.GetCause()[:maxStallCause], "") + "…"
		}
	}
	m.stalls.Store(&stalls)
}

// SetMaintenanceStall sets a stall that the member publishes in addition to those of SetStalls. Nil
// removes it. The caller must not modify the stall afterwards.
func (m *Membership) SetMaintenanceStall(s *rkcyv1.Stall) { m.maintenanceStall.Store(s) }

// publishStalls rewrites the member record if its stalls have changed. After an error the session
// continues, and the next call tries again.
func (m *Membership) publishStalls(ctx context.Context) {
	var stalls []*rkcyv1.Stall
	if own := m.stalls.Load(); own != nil {
		stalls = slices.Clip(*own)
	}
	if s := m.maintenanceStall.Load(); s != nil {
		stalls = append(stalls, s)
	}
	refresh := time.Since(m.stallsWritten) >= stallRefresh
	same := slices.EqualFunc(stalls, m.member.GetStalls(), func(a, b *rkcyv1.Stall) bool {
		return a.GetConcern() == b.GetConcern() && a.GetTarget() == b.GetTarget() && a.GetSource() == b.GetSource() &&
			a.GetReason() == b.GetReason() &&
			slices.Equal(a.GetPartitions(), b.GetPartitions()) && (!refresh || a.GetCause() == b.GetCause())
	})
	if same && !m.stallsUnsure {
		return
	}
	m.member.Stalls, m.stallsWritten = stalls, time.Now()
	err := m.append(ctx, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: m.member}})
	m.stallsUnsure = err != nil
	if err != nil {
		m.log.Logger.LogAttrs(ctx, slog.LevelDebug, "stalls could not be published", slog.Any("error", err))
	}
}

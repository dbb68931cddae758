package healthcheck

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checkReports adds the problems that live processes have published. If several report the generic kind
// health.NoProgress for the same partition, only one problem names that partition. The generic report is dropped
// entirely if any process has published a critical problem that explains it.
func (j *judge) checkReports() {
	type subject struct {
		concern, target string
		partition       int32 // -1: all partitions
	}
	reported := map[subject]bool{}
	for _, generic := range []bool{false, true} { // the specific reports first, because they suppress generic ones
		for _, m := range j.state.Members() {
			for _, s := range m.GetProblems() {
				if !j.alive[m.GetId()] || health.NoProgress.Is(s) != generic || j.knowsBetter(s) {
					continue
				}
				partitions := slices.DeleteFunc(slices.Clone(s.GetPartitions()), func(p int32) bool {
					return generic && (reported[subject{s.GetConcern(), s.GetTarget(), p}] ||
						reported[subject{s.GetConcern(), s.GetTarget(), -1}])
				})
				if generic && len(partitions) == 0 {
					continue
				}
				j.problems = append(j.problems, j.describeReport(m, s, partitions))
				if s.GetSeverity() != health.Critical {
					continue
				}
				if len(partitions) == 0 {
					reported[subject{s.GetConcern(), s.GetTarget(), -1}] = true
				}
				for _, p := range partitions {
					reported[subject{s.GetConcern(), s.GetTarget(), p}] = true
				}
			}
		}
	}
}

// knowsBetter reports whether the check has first-hand knowledge of what a process has reported. The report would
// repeat that, or be out of date.
func (j *judge) knowsBetter(s *rkcyv1.Problem) bool {
	switch {
	case health.DependsOnObserver(s): // any number of processes may have seen it
		return slices.ContainsFunc(j.problems, func(p *rkcyv1.Problem) bool {
			return p.GetReason() == s.GetReason() && p.GetTarget() == s.GetTarget()
		})
	case health.RowsRejected.Is(s):
		return positionOf(j.databases, s.GetTarget()) != nil
	}
	return s.GetTarget() != "" && len(j.positions.handlerErrors[j.cfg.Router.Names().HandlerGroup(s.GetConcern(), s.GetTarget())]) > 0
}

// describeReport returns a copy of a reported problem whose cause names its subject and its reporter.
func (j *judge) describeReport(reporter *rkcyv1.Member, s *rkcyv1.Problem, partitions []int32) *rkcyv1.Problem {
	subject := s.GetConcern()
	if s.GetSource() != "" {
		subject = "source " + s.GetSource()
	}
	if len(partitions) > 0 {
		subject += fmt.Sprint(partitions)
	}
	switch target := s.GetTarget(); {
	case subject == "": // the cause names the target, if there is one
	case slices.Contains(j.cfg.Router.Config().GetStorageTargets(), target):
		subject = "storage target " + target + " of " + subject
	case target != "":
		subject = "change handler " + target + " of " + subject
	}
	if subject != "" {
		subject += ": "
	}
	out := proto.CloneOf(s)
	out.Partitions = partitions
	out.Cause = fmt.Sprintf("%s%s (reported by %s since %s)", subject, s.GetCause(), reporter.GetClient(), timeText(s.GetSinceMs()))
	return out
}

// listProcesses joins the first few names of processes.
func listProcesses(names []string) string {
	const most = 3
	if more := len(names) - most; more > 0 {
		return fmt.Sprint(strings.Join(names[:most], ", "), ", and ", more, " more")
	}
	return strings.Join(names, ", ")
}

// checkSessions names the newest processes that have lost their session without leaving. The brokers cannot tell whether
// one has crashed or is cut off from them, so that raises no alert.
func (j *judge) checkSessions() {
	members := j.state.Members()
	// Gossip is sure to connect only the processes of one host. There, another one reports a process that is cut off.
	witnessed := map[string]bool{}
	for _, m := range members {
		if j.alive[m.GetId()] && m.GetGossip() != "" {
			witnessed[m.GetHost()] = true
		}
	}
	var names []string
	for _, m := range slices.Backward(members) {
		hasWitness := m.GetGossip() != "" && witnessed[m.GetHost()]
		if !j.alive[m.GetId()] && !hasWitness {
			names = append(names, MemberName(m))
		}
	}
	if len(names) > 0 {
		j.report(health.SessionExpired, "processes have crashed, or cannot reach the brokers: "+listProcesses(names),
			"if one is running, check its network and its credentials; the others are forgotten when the next version is published")
	}
}

// checkTunnels names the edges and processors that others of their kind cannot call. They work, only slowly, so nothing
// else would show it.
func (j *judge) checkTunnels(members []*rkcyv1.Member) {
	var peers []*rkcyv1.Member
	for _, m := range members {
		needsTunnel := slices.Contains(m.GetRoles(), "edge") || slices.Contains(m.GetRoles(), registry.RoleProcess)
		if j.alive[m.GetId()] && needsTunnel {
			peers = append(peers, m)
		}
	}
	if len(peers) < 2 {
		return
	}
	severalHosts := slices.ContainsFunc(peers, func(m *rkcyv1.Member) bool { return m.GetHost() != peers[0].GetHost() })
	var names []string
	for _, m := range peers {
		at, _ := netip.ParseAddrPort(m.GetTunnel())
		if m.GetTunnel() == "" || severalHosts && at.Addr().IsLoopback() {
			names = append(names, MemberName(m))
		}
	}
	if len(names) > 0 {
		j.report(health.NoTunnel, "processes have no tunnel that the others can reach, "+
			"so their requests and reads go through Kafka, and a failover waits for the session timeout: "+listProcesses(names),
			"start them with --tunnel-cert, --tunnel-key and --tunnel-ca, and without --no-gossip; "+
				"on several machines, also set --gossip-listen and --gossip-key-file")
	}
}

// maxMismatchKeys limits the number of keys that a problem names.
const maxMismatchKeys = 3

// checkMismatches reports a problem for each Concern and storage target in which the "db verify" command has
// found instances that differ from the log. It skips storage targets that are no longer in the published
// configuration.
func (j *judge) checkMismatches() {
	for _, m := range j.state.Mismatches {
		if !slices.Contains(j.cfg.Router.Config().GetStorageTargets(), m.GetTarget()) {
			continue
		}
		fault, verify := "differ from the log", j.cfg.command("db verify "+m.GetConcern())
		remedy := fmt.Sprintf("list them with %s, run %s for each, and verify again",
			verify, j.cfg.command("instance repair "+m.GetConcern()+" KEY --from SOURCE"))
		switch {
		case m.GetIndex() != "":
			fault, remedy = "disagree with the index "+m.GetIndex(), "run "+j.cfg.command("platform build-index "+m.GetIndex()+" --again")
		case m.GetParent() != "":
			fault, remedy = "refer to a missing "+m.GetParent(), "create their parents, or change or delete them, and run "+verify
		}
		cause := fmt.Sprintf("storage target %s: instances of %s that %s: %d", m.GetTarget(), m.GetConcern(), fault, m.GetCount())
		if keys := m.GetKeys(); len(keys) > 0 {
			cause += fmt.Sprintf(", including %q", keys[:min(len(keys), maxMismatchKeys)])
		}
		p := j.report(health.InstancesDiffer, cause, remedy)
		p.Concern, p.Target = m.GetConcern(), m.GetTarget()
	}
}

// checkOperations reports what operators have left unfinished: pauses, and the obligations of a recovery.
func (j *judge) checkOperations() {
	for _, o := range j.state.Pauses {
		cause := fmt.Sprintf("%s was paused by %s at %s: %s",
			registry.ScopeText(o.GetScope()), o.GetAuthor(), timeText(o.GetTimeMs()), o.GetReason())
		// Requests need their partitions, and the lists that follow a write need the primary database.
		kind, target := health.Paused, o.GetScope().GetTarget()
		if o.GetScope().GetConcern() != "" || target != "" && target == j.cfg.Primary {
			kind = health.RequestsPaused
		}
		j.report(kind, cause, "when that is over, run "+j.cfg.command("platform resume")).Target = target
	}
	for _, o := range j.state.Obligations {
		settle := j.cfg.command("log recover --settle " + o.GetId() + " --reason TEXT")
		j.report(health.Obligation, o.GetCause(), o.GetRemedy()+"; then run "+settle)
	}
}

// checkSchedules reports each schedule that is late, whose last run failed, or whose job does not keep up with it.
func (j *judge) checkSchedules() {
	for _, c := range j.state.Current.GetConfig().GetSchedules() {
		if c.GetJob() != "" && j.state.Overruns(c, j.cfg.Now()) {
			j.report(health.JobBehind, fmt.Sprintf("the next run of schedule %s is due, but job %s has not ended", c.GetName(), c.GetJob()),
				"raise its rate with "+j.cfg.command("platform resume --job "+c.GetJob()+" --rate N")+", or declare a list for its filter")
		}
	}
	for _, x := range Schedules(j.state, j.cfg.Now()) {
		switch x.GetState() {
		case "late":
			j.report(health.ScheduleLate, fmt.Sprintf("schedule %s is late: no edge has started its run", x.GetName()),
				j.cfg.startRemedy("edge"))
		case "failed":
			j.report(health.ScheduleFailed, fmt.Sprintf("schedule %s failed at %s: %s",
				x.GetName(), timeText(x.GetLastMs()), x.GetError()),
				"fix the error, then either redrive the run's dead letter, if it has one, or repeat it with "+
					j.cfg.command("schedule run "+x.GetName()))
		}
	}
}

package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/problem"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// report adds a problem to the result of the check, and returns it so that the caller can name its subject.
func (l *statusCollector) report(reason, cause, remedy string) *rkcyv1.Problem {
	p := problem.New(reason, cause, remedy)
	l.problems = append(l.problems, p)
	return p
}

// command returns a command line of the application, quoted for use in a remedy.
func (c *Config) command(args string) string {
	return `"` + strings.TrimSpace(c.Program+" "+args) + `"`
}

// startRemedy returns the remedy for a role that is not running.
func (c *Config) startRemedy(role string) string {
	return fmt.Sprintf("start %s or %s; if it is running, read its log", c.command("run --role "+role), c.command("run"))
}

// checkReports adds the problems that live processes have published. If several report the generic reason
// problem.NoProgress for the same partition, only one problem names that partition. The generic report is dropped
// entirely if any process has published a critical problem that explains it.
func (l *statusCollector) checkReports() {
	type subject struct {
		concern, target string
		partition       int32 // -1: all partitions
	}
	reported := map[subject]bool{}
	for _, generic := range []bool{false, true} {
		for _, m := range l.state.Members() {
			for _, s := range m.GetProblems() {
				if !l.alive[m.GetId()] || (s.GetReason() == problem.NoProgress) != generic || l.knowsBetter(s) {
					continue
				}
				partitions := slices.DeleteFunc(slices.Clone(s.GetPartitions()), func(p int32) bool {
					return generic && (reported[subject{s.GetConcern(), s.GetTarget(), p}] ||
						reported[subject{s.GetConcern(), s.GetTarget(), -1}])
				})
				if generic && len(partitions) == 0 {
					continue
				}
				l.problems = append(l.problems, l.describeReport(m, s, partitions))
				if s.GetSeverity() != problem.Critical {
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
func (l *statusCollector) knowsBetter(s *rkcyv1.Problem) bool {
	switch s.GetReason() {
	case problem.BrokersUnreachable: // the reporter has a session again
		return true
	case problem.RowsRejected:
		return positionOf(l.databases, s.GetTarget()) != nil
	}
	return s.GetTarget() != "" && len(l.positions.handlerErrors[l.cfg.Router.Names().HandlerGroup(s.GetConcern(), s.GetTarget())]) > 0
}

// describeReport returns a copy of a reported problem whose cause names its subject and its reporter.
func (l *statusCollector) describeReport(reporter *rkcyv1.Member, s *rkcyv1.Problem, partitions []int32) *rkcyv1.Problem {
	subject := s.GetConcern()
	if s.GetSource() != "" {
		subject = "source " + s.GetSource()
	}
	if len(partitions) > 0 {
		subject += fmt.Sprint(partitions)
	}
	switch target := s.GetTarget(); {
	case slices.Contains(l.cfg.Router.Config().GetStorageTargets(), target):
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

func timeText(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format(time.RFC3339) }

// maxMismatchKeys limits the number of keys that a problem names.
const maxMismatchKeys = 3

// checkMismatches reports a problem for each Concern and storage target in which the "db verify" command has
// found instances that differ from the log. It skips storage targets that are no longer in the published
// configuration.
func (l *statusCollector) checkMismatches() {
	for _, m := range l.state.Mismatches {
		if !slices.Contains(l.cfg.Router.Config().GetStorageTargets(), m.GetTarget()) {
			continue
		}
		fault, verify := "differ from the log", l.cfg.command("db verify "+m.GetConcern())
		remedy := fmt.Sprintf("list them with %s, run %s for each, and verify again",
			verify, l.cfg.command("instance repair "+m.GetConcern()+" KEY --from SOURCE"))
		switch {
		case m.GetIndex() != "":
			fault, remedy = "disagree with the index "+m.GetIndex(), "run "+l.cfg.command("platform build-index "+m.GetIndex()+" --again")
		case m.GetParent() != "":
			fault, remedy = "refer to a missing "+m.GetParent(), "create their parents, or change or delete them, and run "+verify
		}
		cause := fmt.Sprintf("storage target %s: instances of %s that %s: %d", m.GetTarget(), m.GetConcern(), fault, m.GetCount())
		if keys := m.GetKeys(); len(keys) > 0 {
			cause += fmt.Sprintf(", including %q", keys[:min(len(keys), maxMismatchKeys)])
		}
		p := l.report("instances_differ", cause, remedy)
		p.Concern, p.Target = m.GetConcern(), m.GetTarget()
	}
}

// checkOperations reports what operators have left unfinished: pauses, and the obligations of a recovery.
func (l *statusCollector) checkOperations() {
	for _, o := range l.state.Pauses {
		cause := fmt.Sprintf("%s was paused by %s at %s: %s",
			registry.ScopeText(o.GetScope()), o.GetAuthor(), timeText(o.GetTimeMs()), o.GetReason())
		l.report("paused", cause, "when that is over, run "+l.cfg.command("platform resume")).Target = o.GetScope().GetTarget()
	}
	for _, o := range l.state.Obligations {
		settle := l.cfg.command("log recover --settle " + o.GetId() + " --reason TEXT")
		l.report("obligation", o.GetCause(), o.GetRemedy()+"; then run "+settle)
	}
}

package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const remedySeparator = "; remedy: "

// Problem formats a cause and its remedy as an entry of PlatformStatus.problems.
func Problem(cause, remedy string) string { return cause + remedySeparator + remedy }

// SplitProblem is the inverse of Problem.
func SplitProblem(problem string) (cause, remedy string) {
	i := strings.LastIndex(problem, remedySeparator)
	if i < 0 {
		return problem, ""
	}
	return problem[:i], problem[i+len(remedySeparator):]
}

// command returns a command line of the application, quoted for use in a remedy.
func (c *Config) command(args string) string {
	return `"` + strings.TrimSpace(c.Program+" "+args) + `"`
}

// startRemedy returns the remedy for a role that is not running.
func (c *Config) startRemedy(role string) string {
	return fmt.Sprintf("start %s or %s; if it is running, read its log", c.command("run --role "+role), c.command("run"))
}

// stallProblems returns a problem for each stall (a report that partitions cannot make progress) that a live
// process has published. If several processes report the generic reason StallNoProgress for the same
// partition, only one problem names that partition. The generic report is dropped entirely if any process
// has published a more specific cause.
func (l *statusCollector) stallProblems() (problems []string) {
	type subject struct {
		concern, target string
		partition       int32 // -1: all partitions
	}
	reported := map[subject]bool{}
	for _, generic := range []bool{false, true} {
		for _, m := range l.state.Members() {
			for _, s := range m.GetStalls() {
				if !l.alive[m.GetId()] || (s.GetReason() == registry.StallNoProgress) != generic || l.hasHandlerError(s) {
					continue
				}
				partitions := slices.DeleteFunc(slices.Clone(s.GetPartitions()), func(p int32) bool {
					return generic && (reported[subject{s.GetConcern(), s.GetTarget(), p}] ||
						reported[subject{s.GetConcern(), s.GetTarget(), -1}])
				})
				if generic && len(partitions) == 0 {
					continue
				}
				if len(partitions) == 0 {
					reported[subject{s.GetConcern(), s.GetTarget(), -1}] = true
				}
				for _, p := range partitions {
					reported[subject{s.GetConcern(), s.GetTarget(), p}] = true
				}
				problems = append(problems, l.stallProblem(m, s, partitions))
			}
		}
	}
	return problems
}

// hasHandlerError reports whether the stall s belongs to a change handler that has recorded an
// error in its offset metadata. The status already shows that error, so the stall would be
// redundant.
func (l *statusCollector) hasHandlerError(s *rkcyv1.Stall) bool {
	return s.GetTarget() != "" && len(l.positions.handlerErrors[l.cfg.Router.Names().HandlerGroup(s.GetConcern(), s.GetTarget())]) > 0
}

func (l *statusCollector) stallProblem(reporter *rkcyv1.Member, s *rkcyv1.Stall, partitions []int32) string {
	subject, state := cmp.Or(s.GetConcern(), "a producer"), "is stalled"
	if s.GetSource() != "" {
		subject = "source " + s.GetSource()
	}
	switch s.GetReason() {
	case registry.StallDeleteDenied:
		subject = "retention"
	case registry.StallIssuerKeys:
		subject = "sign-in"
	case registry.StallRequestsFailing:
		subject, state = "requests", "are failing"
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
	return Problem(fmt.Sprintf("%s %s (%s, reported by %s since %s): %s", subject, state, s.GetReason(), reporter.GetClient(),
		time.UnixMilli(s.GetSinceMs()).UTC().Format(time.RFC3339), s.GetCause()), s.GetRemedy())
}

// maxMismatchKeys limits the number of keys that a problem names.
const maxMismatchKeys = 3

// mismatchProblems returns a problem for each Concern and storage target in which the "db verify" command has
// found instances that differ from the log. It skips storage targets that are no longer in the published
// configuration.
func (l *statusCollector) mismatchProblems() (problems []string) {
	for _, m := range l.state.Mismatches {
		if !slices.Contains(l.cfg.Router.Config().GetStorageTargets(), m.GetTarget()) {
			continue
		}
		cause := fmt.Sprintf("storage target %s: instances of %s that differ from the log: %d", m.GetTarget(), m.GetConcern(), m.GetCount())
		if keys := m.GetKeys(); len(keys) > 0 {
			cause += fmt.Sprintf(", including %q", keys[:min(len(keys), maxMismatchKeys)])
		}
		problems = append(problems, Problem(cause, fmt.Sprintf("list them with %s, run %s for each, and verify again",
			l.cfg.command("db verify "+m.GetConcern()), l.cfg.command("instance repair "+m.GetConcern()+" KEY --from SOURCE"))))
	}
	return problems
}

// obligationProblems returns a problem for each obligation that has not been settled.
func (l *statusCollector) obligationProblems() (problems []string) {
	for _, o := range l.state.Obligations {
		settle := l.cfg.command("log recover --settle " + o.GetId() + " --reason TEXT")
		problems = append(problems, Problem(o.GetCause(), o.GetRemedy()+"; then run "+settle))
	}
	return problems
}

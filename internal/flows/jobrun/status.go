package jobrun

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Loader returns those of the given instances that exist in the primary database.
type Loader func(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)

// stored returns the state of the job in the primary database, or nil if it has none or cannot be read.
func (j *Job) stored(ctx context.Context, load Loader) *jobv1.Job {
	rows, err := load(ctx, ConcernName, []string{j.Name})
	r := newRecord()
	if err != nil || proto.Unmarshal(rows[j.Name].GetValue(), r) != nil {
		return nil
	}
	return r.GetJob()
}

// Remaining returns the number of instances that a run has yet to read.
func Remaining(s *jobv1.Job) uint64 {
	if !isActive(s) {
		return 0
	}
	return s.GetTotal() - s.GetScanned()
}

// Problems returns what an operator needs to know about the job. program is the name for the commands in the remedies.
func (j *Job) Problems(ctx context.Context, load Loader, program string) (problems []*rkcyv1.Problem) {
	s := j.stored(ctx, load)
	command := func(action string) string { return fmt.Sprintf(`"%s instance job %s %s"`, program, action, j.Name) }
	fix := "fix what " + command("failures") + " lists, then run "
	switch {
	case endedWithFailures(s):
		problems = append(problems, health.JobFailed.New(
			fmt.Sprintf("job %s has failed for %d of %d instances", j.Name, s.GetFailed(), s.GetFailed()+s.GetApplied()),
			fix+command("retry")+"; or accept the failures with "+command("cancel")))
	case isActive(s) && s.GetStreak() >= maxStreak:
		return append(problems, health.JobFailed.New(
			fmt.Sprintf("job %s has paused itself, because %d instances in a row have failed", j.Name, s.GetStreak()),
			fix+command("resume")))
	case isActive(s) && (s.GetPreviousFailed() || s.GetRetrying()): // otherwise each run would clear the alert for a while
		problems = append(problems, health.JobFailed.New("job "+j.Name+" has ended with failures, and is running again",
			"wait for its end; "+command("failures")+" lists the failures so far"))
	}
	switch {
	case s.GetState() == jobv1.Job_STATE_PAUSED:
		problems = append(problems, health.Paused.New("job "+j.Name+" is paused",
			"run "+command("resume")+" or "+command("cancel")))
	case isActive(s) && s.GetProblem() != "":
		problems = append(problems, health.JobStopped.New("job "+j.Name+" does not advance: "+s.GetProblem(),
			"fix that, or run "+command("cancel")))
	}
	return problems
}

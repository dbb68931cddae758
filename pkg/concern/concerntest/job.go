package concerntest

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
)

// RunJob runs a job of Config.Jobs for all instances, even if it has run before. The run's time is [Runner.Now].
// It returns the failures by key, each as "CODE: message". The test fails if there are so many that the job pauses.
func (r *Runner) RunJob(name string) map[string]string {
	r.t.Helper()
	at := slices.IndexFunc(r.jobs, func(j *jobrun.Job) bool { return j.Name == name })
	if at < 0 {
		r.t.Fatalf("the runner has no job %q", name)
	}
	check := func(state *jobv1.Job, err error) *jobv1.Job {
		r.t.Helper()
		if err != nil {
			r.t.Fatalf("job %s: %v", name, err)
		}
		return state
	}
	d := &jobrun.Driver{Job: r.jobs[at], Database: jobDatabase{r}, Unthrottled: true}
	ctx := context.Background()
	state := check(jobrun.Read(ctx, r, name))
	check(txn.Do(ctx, r, d.Job.Control(&jobv1.Control{Action: "start", Run: state.GetRun() + 1})))
	check(nil, d.Drive(ctx, r))
	state = check(jobrun.Read(ctx, r, name))
	if state.GetState() != jobv1.Job_STATE_DONE {
		r.t.Errorf("job %s is %s: %s", name, jobrun.StateText(state), state.GetProblem())
	}
	failures := map[string]string{}
	check(nil, jobrun.Failures(ctx, r, state, func(f *jobv1.Failure) { failures[f.GetKey()] = f.GetCode() + ": " + f.GetMessage() }))
	return failures
}

// jobDatabase implements jobrun.Database with the instances of a Runner.
type jobDatabase struct{ r *Runner }

func (jobDatabase) Await(context.Context, string, []string) error { return nil }

func (d jobDatabase) keys(concern string) []string {
	return slices.Sorted(maps.Keys(d.r.Instances(concern)))
}

func (d jobDatabase) Extent(_ context.Context, concern string, _ pgtype.Condition) (pgtype.Extent, error) {
	keys := d.keys(concern)
	return pgtype.Extent{Count: uint64(len(keys)), Last: slices.Max(append(keys, ""))}, nil
}

func (jobDatabase) Matches(context.Context, string, pgtype.Condition, string, string) ([]string, bool, error) {
	return nil, false, errors.ErrUnsupported // Extent never reports an index
}

func (d jobDatabase) Range(_ context.Context, concern, after, last string, each func(string, []byte)) error {
	keys := d.keys(concern)
	d.r.mu.Lock()
	defer d.r.mu.Unlock()
	for _, key := range keys {
		if key > after && key <= last {
			each(key, d.r.memory.Instance(concern, key).GetValue())
		}
	}
	return nil
}

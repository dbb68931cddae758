package jobrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The defaults of Job.rate and Job.batch, and the limit of the latter.
const (
	DefaultRate  = 1000
	DefaultBatch = 100
	MaxBatch     = 1000
)

// Details of the errors of a batch.
const (
	// detailInstance marks an error that comes from the job's function or its calls, and not from the platform.
	detailInstance = "job_instance"
	// detailOvertaken marks a batch that was made for an earlier state.
	detailOvertaken = "job_overtaken"
	// detailSelection marks a batch whose driver selects other instances than the processor.
	detailSelection = "job_selection"
)

// Job is a valid job. It is immutable.
type Job struct {
	job.Definition
	concern rkcyimpl.Concern
}

var validName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,63}$`)

// Bind returns the valid jobs, and an error that lists the problems of the others.
func Bind(definitions []job.Definition, concerns []rkcyimpl.Concern) (jobs []*Job, err error) {
	for _, d := range definitions {
		j, problem := bind(d, concerns)
		if slices.ContainsFunc(jobs, func(other *Job) bool { return other.Name == d.Name }) {
			problem = errors.New("it is listed twice")
		}
		if problem != nil {
			err = errors.Join(err, fmt.Errorf("job %q: %w", d.Name, problem))
		} else {
			jobs = append(jobs, j)
		}
	}
	return jobs, err
}

func bind(d job.Definition, concerns []rkcyimpl.Concern) (j *Job, err error) {
	at := slices.IndexFunc(concerns, func(c rkcyimpl.Concern) bool {
		return c.New != nil && proto.MessageName(c.New()) == d.Message && !c.Mapping.InsertOnly
	})
	switch {
	case !validName.MatchString(d.Name) || d.Do == nil:
		return nil, fmt.Errorf("it needs a function, and a name that matches %s", validName)
	case at < 0:
		return nil, fmt.Errorf("%s is not the type of a Concern whose instances can be read", d.Message)
	}
	j = &Job{Definition: d, concern: concerns[at]}
	_, err = j.filterAt(time.Now())
	return j, err
}

// selection returns the value of Batch.selection.
func (j *Job) selection() string {
	if j.Filter == "" {
		return "every " + j.concern.Name
	}
	return fmt.Sprintf("every %s where %s", j.concern.Name, j.Filter)
}

// filter is the filter of one run, in the forms for the database and for memory.
type filter struct {
	condition pgtype.Condition
	compiled  *pgtype.Filter
}

// filterAt returns the filter for a run with the given time.
func (j *Job) filterAt(now time.Time) (f filter, err error) {
	md := j.concern.New().ProtoReflect().Descriptor()
	f.condition, err = pgtype.ParseFilterAt(md, j.Filter, now)
	if err == nil {
		f.compiled, err = pgtype.CompileFilter(md, f.condition)
	}
	return f, err
}

func (f filter) matches(m proto.Message) bool { return f.compiled.Matches(m.ProtoReflect()) }

// Functions returns the transaction functions of the jobs. Each job has its own, so a job waits while a processor
// lacks it.
func Functions(jobs []*Job) (functions []txn.Function) {
	for _, j := range jobs {
		functions = append(functions, j.batchFunction(), j.controlFunction())
	}
	return functions
}

func (j *Job) batchFunction() txn.Function {
	return txn.NewFunction("rkcy.job."+j.Name+".Batch", j.runBatch)
}

func (j *Job) controlFunction() txn.Function {
	return txn.NewFunction("rkcy.job."+j.Name+".Control", j.control)
}

// Control returns the transaction for the request of an operator or a schedule. Repeating it does no harm.
func (j *Job) Control(in *jobv1.Control) txn.TypedStep[*jobv1.Job] {
	return txn.Invoke[*jobv1.Job](j.controlFunction(), in)
}

func (j *Job) read(tx txn.Tx) (*jobv1.Job, error) {
	r, err := txn.Call(tx, readRecord(j.Name)).Get()
	return stateOf(j.Name, r, err)
}

// begin returns the state in which a run starts.
func (j *Job) begin(previous *jobv1.Job, in *jobv1.Control, now time.Time) *jobv1.Job {
	s := &jobv1.Job{
		Name: j.Name, Concern: j.concern.Name, State: jobv1.Job_STATE_RUNNING, Run: previous.GetRun() + 1,
		TimeMs: now.UnixMilli(), ScheduledMs: previous.GetScheduledMs(), PreviousFailed: endedWithFailures(previous),
		Rate: cmp.Or(in.GetRate(), DefaultRate), Batch: cmp.Or(in.GetBatch(), DefaultBatch),
	}
	if planned := in.GetScheduledMs(); planned != 0 {
		s.TimeMs = min(planned, s.GetTimeMs()) // a planner whose clock is ahead must not make young rows old
		s.ScheduledMs = planned
		// A schedule has no limits of its own, so those that an operator has set stay in force.
		s.Rate = cmp.Or(previous.GetRate(), DefaultRate)
		s.Batch = cmp.Or(previous.GetBatch(), DefaultBatch)
	}
	return s
}

// isActive reports whether a run has started and not ended.
func isActive(s *jobv1.Job) bool {
	return s.GetState() == jobv1.Job_STATE_RUNNING || s.GetState() == jobv1.Job_STATE_PAUSED
}

func endedWithFailures(s *jobv1.Job) bool {
	return s.GetState() == jobv1.Job_STATE_DONE && s.GetFailed() > 0
}

// RunScheduled starts the run that a schedule has planned, if it can, and reports whether that run has ended. Call it
// until it has. The job's state remembers the planned time, so it does not matter how often or how late it is called.
func (j *Job) RunScheduled(ctx context.Context, runner txn.Runner, planned time.Time) (ended bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, batchTimeout)
	defer cancel()
	s, err := txn.Do(ctx, runner, j.Control(&jobv1.Control{Action: "start", ScheduledMs: quantity.CeilUnixMs(planned)}))
	return err == nil && !isActive(s), err
}

func (j *Job) control(tx txn.Tx, in *jobv1.Control) (*jobv1.Job, error) {
	s, err := j.read(tx)
	if err != nil {
		return nil, err
	}
	sequence, action, running := s.GetSequence(), in.GetAction(), s.GetState() == jobv1.Job_STATE_RUNNING
	active := isActive(s)
	scheduled := in.GetScheduledMs() != 0
	switch {
	case scheduled && (active || in.GetScheduledMs() <= s.GetScheduledMs()):
		return s, nil // it must wait, or has had its run. A write would void the batch in progress
	case scheduled, action == "start" && in.GetRun() == s.GetRun()+1 && !active:
		s = j.begin(s, in, tx.Now())
	// The request is a repeat of one that has taken effect, so at most the rate and the batch size change.
	case action == "start" && in.GetRun() == s.GetRun() && running, action == "retry" && running && s.GetRetrying():
	case action == "pause" && active:
		s.State = jobv1.Job_STATE_PAUSED
	case action == "resume" && active:
		s.State, s.Streak, s.Problem = jobv1.Job_STATE_RUNNING, 0, ""
	case action == "cancel" && (active || s.GetState() == jobv1.Job_STATE_CANCELLED || endedWithFailures(s)):
		s.State = jobv1.Job_STATE_CANCELLED
	case action == "retry" && endedWithFailures(s):
		s.State, s.Retrying, s.Total, s.Scanned, s.Failed, s.Streak = jobv1.Job_STATE_RUNNING, true, s.GetFailed(), 0, 0, 0
	case active:
		return nil, txn.Errorf(errcode.FailedPrecondition, "cannot %s job %s, because run %d is %s; resume or cancel it",
			action, j.Name, s.GetRun(), StateText(s))
	default:
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"cannot %s job %s, because it is %s; to run it for all instances, start it with --run %d",
			action, j.Name, StateText(s), s.GetRun()+1)
	}
	s.Sequence, s.Rate, s.Batch = sequence+1, cmp.Or(in.GetRate(), s.GetRate()), cmp.Or(in.GetBatch(), s.GetBatch())
	writeRecord(tx, &jobv1.Record{Id: j.Name, Job: s})
	return s, nil
}

// StateText returns the state of a job in words.
func StateText(s *jobv1.Job) string {
	return map[jobv1.Job_State]string{
		jobv1.Job_STATE_UNSPECIFIED: "not started", jobv1.Job_STATE_RUNNING: "running", jobv1.Job_STATE_PAUSED: "paused",
		jobv1.Job_STATE_CANCELLED: "cancelled", jobv1.Job_STATE_DONE: "done",
	}[s.GetState()]
}

// runBatch applies a batch and stores the job's next state. The sequence number lets only one successor of each state
// commit, which is all that keeps instances from being applied twice.
func (j *Job) runBatch(tx txn.Tx, in *jobv1.Batch) (*jobv1.Job, error) {
	// The driver skips what its own filter does not match, so the run would silently apply only what both select.
	if chosen := in.GetSelection(); chosen != "" && chosen != j.selection() {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"job %s selects %s in the processors, but %s in the program that drives it; use the same build and environment for both",
			j.Name, j.selection(), chosen).With(detailSelection, "true")
	}
	next := in.GetNext()
	if in.GetDryRun() {
		next.TimeMs = cmp.Or(next.GetTimeMs(), tx.Now().UnixMilli())
	} else {
		s, err := j.read(tx)
		if err != nil {
			return nil, err
		}
		if s.GetSequence()+1 != next.GetSequence() {
			return nil, txn.Errorf(errcode.Aborted, "another process has changed job %s", j.Name).With(detailOvertaken, "true")
		}
	}
	filter, err := j.filterAt(time.UnixMilli(next.GetTimeMs()))
	if err != nil {
		return nil, err
	}
	applied, err := j.apply(&batchTx{Tx: tx, job: j, filter: filter}, in.GetKeys())
	if err != nil {
		return nil, txn.AsError(err).With(detailInstance, "true")
	}
	next.Applied += applied
	if in.GetDryRun() {
		return next, nil
	}
	if in.GetFailure() != nil {
		writeRecord(tx, &jobv1.Record{Id: failureID(j.Name, next.GetFailed()), Failure: in.GetFailure()})
	}
	writeRecord(tx, &jobv1.Record{Id: j.Name, Job: next})
	return next, nil
}

// apply runs the job's function for those of the keys whose instances exist and match, and returns their number.
func (j *Job) apply(tx *batchTx, keys []string) (applied uint64, err error) {
	defer func() { // a dead letter would be useless, because the job moves on
		if value := recover(); value != nil {
			err = txn.Errorf(errcode.Internal, "the function panicked: %v", value)
		}
	}()
	reads := make([]txn.Future[proto.Message], len(keys))
	for i, key := range keys {
		reads[i] = tx.read(key)
	}
	written, calls := map[string]bool{}, 0
	for i, key := range keys {
		m, err := reads[i].Get()
		var changed []string
		changed, calls = tx.Writes(j.concern.Name, calls)
		for _, other := range changed {
			written[other] = true
		}
		if written[key] { // by the function, for an earlier instance
			m, err = tx.read(key).Get()
		}
		if txn.CodeOf(err) == errcode.NotFound || err == nil && !tx.filter.matches(m) {
			continue
		}
		if err == nil {
			tx.key = key
			err = j.Do(tx, m)
		}
		if err != nil {
			return 0, err
		}
		applied++
	}
	if err := tx.ignoredError(); err != nil {
		return 0, err
	}
	return applied, tx.checkInserts()
}

// batchTx is the Tx of a job's function. The error of an ignored call would abort the transaction anyway, but its
// submitter could not tell it from a failure of the platform, which can have the same code.
type batchTx struct {
	txn.Tx
	job    *Job
	filter filter
	// key is that of the instance whose turn it is.
	key     string
	futures []*future
	inserts []insert
}

// insert is a call that may have created another instance of the job's Concern.
type insert struct {
	key    string
	before txn.Future[proto.Message]
}

type future struct {
	txn.RawFuture
	seen bool
}

// read reads an instance of the job's Concern.
func (t *batchTx) read(key string) txn.Future[proto.Message] {
	c := &t.job.concern
	return txn.Call(t.Tx, rkcyimpl.NewStep(c.Name, key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, nil, c.New))
}

func (t *batchTx) Call(s txn.Step) txn.RawFuture {
	creates := s.Command == txn.CommandCreate || s.Command == txn.CommandEnsure || s.Command == txn.CommandUpsert
	if creates && s.Concern == t.job.concern.Name && s.Key != t.key {
		t.inserts = append(t.inserts, insert{s.Key, t.read(s.Key)})
	}
	f := &future{RawFuture: t.Tx.Call(s)}
	t.futures = append(t.futures, f)
	return f
}

func (f *future) Get() ([]byte, error) {
	f.seen = true
	return f.RawFuture.Get()
}

// ignoredError returns the first error among the calls whose results the function has not asked for.
func (t *batchTx) ignoredError() error {
	for _, f := range t.futures {
		if _, err := f.RawFuture.Get(); err != nil && !f.seen {
			return err
		}
	}
	return nil
}

// checkInserts returns an error if the function has created an instance that the job selects. The scan could reach that
// instance, and copy a copy. Whether it does depends on timing and on the database's collation, so all are refused.
func (t *batchTx) checkInserts() error {
	var created []txn.Future[proto.Message]
	for _, i := range t.inserts {
		if _, err := i.before.Get(); txn.CodeOf(err) == errcode.NotFound {
			created = append(created, t.read(i.key))
		} else if err != nil {
			return err
		}
	}
	for _, after := range created {
		switch m, err := after.Get(); {
		case txn.CodeOf(err) == errcode.NotFound: // the call has failed, or the function has deleted the instance again
		case err != nil:
			return err
		case t.filter.matches(m):
			return txn.Errorf(errcode.FailedPrecondition,
				"the job creates %s %q, and could then run for that instance too; use Where with a filter that excludes what it creates",
				t.job.concern.Name, t.job.concern.KeyOf(m))
		}
	}
	return nil
}

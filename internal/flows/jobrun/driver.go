package jobrun

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
)

const (
	// pollInterval is the time between two checks for a running job.
	pollInterval = time.Second
	// stallTime is how long a job must stand still before a Driver that has stopped driving it tries again.
	stallTime = 3 * time.Second
	// awaitInterval is how often a job waits for the database. That keeps it from filling the processors' memory with
	// unflushed changes, which would reject the writes of users.
	awaitInterval = 5 * time.Second
	// batchTimeout limits the time for which a batch holds locks while it waits for something.
	batchTimeout = 10 * time.Second
	// maxStreak is the number of failures in a row after which a job pauses.
	maxStreak = 100
	// skipsPerInstance is the number of skipped rows that count as one instance toward the rate.
	skipsPerInstance = 10
)

// Database is the primary database. query.Database implements it.
type Database interface {
	// Await waits until the database has all acknowledged changes of a Concern, if after is nil.
	Await(ctx context.Context, concern string, after []string) error
	// Extent says how to find the instances of a Concern that match a filter: with Matches, or else with Range.
	Extent(ctx context.Context, concern string, filter pgtype.Condition) (pgtype.Extent, error)
	// Matches returns one page of the keys above after and at most last whose instances match, in the order of Range.
	Matches(ctx context.Context, concern string, filter pgtype.Condition, after, last string) (keys []string, more bool, err error)
	// Range calls each for one page of the instances whose keys are above after and at most last, in key order.
	Range(ctx context.Context, concern, after, last string, each func(key string, value []byte)) error
}

// Driver submits the batches of a job. Any number of Drivers may do so at once. A Driver belongs to one goroutine.
type Driver struct {
	Job      *Job
	Database Database
	// Unthrottled ignores the job's rate.
	Unthrottled bool

	// size is the most instances in the next batch, or 0 for the job's own limit. An error halves it, until the batch
	// consists of the instance that is to blame. A success doubles it.
	size int

	mu    sync.Mutex
	stats Stats
}

// Stats is what a Driver knows about its job.
type Stats struct {
	// State is the latest state that the Driver has seen, or nil. Do not change it.
	State *jobv1.Job
	// Applied, Failed and Skipped count the instances in the batches that this Driver has seen commit.
	Applied, Failed, Skipped uint64
}

// Stats returns the Driver's figures. Any goroutine may call it.
func (d *Driver) Stats() Stats {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.stats
}

// count adds a committed batch to the figures.
func (d *Driver) count(before, after *jobv1.Job) {
	applied := after.GetApplied() - before.GetApplied()
	failed := after.GetFailed() - before.GetFailed()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stats.State = proto.CloneOf(after)
	d.stats.Applied += applied
	d.stats.Failed += failed
	d.stats.Skipped += after.GetScanned() - before.GetScanned() - applied - failed
}

// poll returns the state of the job in the primary database, or nil.
func (d *Driver) poll(ctx context.Context, load Loader) *jobv1.Job {
	s := d.Job.stored(ctx, load)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stats.State = s
	return s
}

// Serve drives the job whenever it is running, until ctx is done. It calls connect only then.
func (d *Driver) Serve(ctx context.Context, load Loader, connect func() (*txnsubmit.Client, error), logger *slog.Logger) {
	for supervise.Sleep(ctx, pollInterval) == nil {
		// The row may be out of date, but it saves an idle platform from running transactions.
		if d.poll(ctx, load).GetState() != jobv1.Job_STATE_RUNNING {
			continue
		}
		client, err := connect()
		if err == nil {
			err = d.Drive(ctx, client.Background())
		}
		if err != nil && ctx.Err() == nil {
			logger.WarnContext(ctx, "a job is waiting", "job", d.Job.Name, "error", err)
		}
		d.standBy(ctx, load)
	}
}

// standBy waits while another Driver advances the job. Each attempt to compete with it could read all matching rows.
func (d *Driver) standBy(ctx context.Context, load Loader) {
	for seen := uint64(0); ; {
		s := d.poll(ctx, load)
		stalled := s.GetSequence() == seen
		if stalled || s.GetState() != jobv1.Job_STATE_RUNNING || supervise.Sleep(ctx, stallTime) != nil {
			return
		}
		seen = s.GetSequence()
	}
}

// Drive submits batches until the job stops running, another Driver overtakes this one, or an error occurs.
func (d *Driver) Drive(ctx context.Context, runner txn.Runner) error {
	state, err := Read(ctx, runner, d.Job.Name)
	if err != nil {
		return err
	}
	p := &pass{Driver: d, runner: runner, state: state, paced: time.Now()}
	err = p.run(ctx, func(*jobv1.Job) {})
	if err == nil || txn.AsError(err).Details[detailOvertaken] != "" {
		return nil
	}
	if shown, _ := txnstate.Redact(err); shown.Message != p.state.GetProblem() {
		next := p.next(nil)
		next.Problem = txnstate.ErrorToProto(shown).GetMessage()
		_ = p.commit(ctx, &jobv1.Batch{Next: next}) // it only informs the operator, and may fail for the same reason
	}
	return err
}

// DryRun runs the job from its start, and rolls back every batch. It neither reads nor changes the stored state.
// rollBack is txnsubmit.Client.DryRun.
func (d *Driver) DryRun(
	ctx context.Context, rollBack RunFunc, in *jobv1.Control, progress func(*jobv1.Job), failed func(*jobv1.Failure),
) (*jobv1.Job, error) {
	p := &pass{Driver: d, runner: rollBack, state: d.Job.begin(nil, in, time.UnixMilli(0)), dryFailure: failed}
	// As in a real run, a processor's clock decides what "now" is in the filter. An empty batch asks for it.
	err := p.commit(ctx, &jobv1.Batch{Next: p.next(nil), Selection: d.Job.selection()})
	if err == nil {
		err = p.run(ctx, progress)
	}
	return p.state, err
}

// RunFunc is a function that implements txn.Runner.
type RunFunc func(context.Context, txn.Step) (*txn.Result, error)

// Run calls f.
func (f RunFunc) Run(ctx context.Context, s txn.Step) (*txn.Result, error) { return f(ctx, s) }

// pass is the work of a Driver from reading the job's state until the first error.
type pass struct {
	*Driver
	runner txn.Runner
	// dryFailure is set only in a dry run.
	dryFailure func(*jobv1.Failure)
	state      *jobv1.Job
	filter     filter
	// rows holds the next rows after the cursor, and exhausted is true if no others follow them.
	rows      []row
	exhausted bool
	// paced is the time of the previous batch, and awaited that of the previous wait for the database.
	paced, awaited time.Time
}

type row struct {
	key     string
	matches bool
}

func (p *pass) run(ctx context.Context, progress func(*jobv1.Job)) (err error) {
	p.filter, err = p.Job.filterAt(time.UnixMilli(p.state.GetTimeMs()))
	if err != nil {
		return err
	}
	for p.state.GetState() == jobv1.Job_STATE_RUNNING {
		if was := p.state.GetConcern(); was != p.Job.concern.Name {
			return txn.Errorf(errcode.FailedPrecondition, "the job was started for %s, but is now defined for %s; cancel it",
				was, p.Job.concern.Name)
		}
		if time.Since(p.awaited) > awaitInterval { // the first wait ensures that the rows are not older than the job
			if err := p.Database.Await(ctx, p.Job.concern.Name, nil); err != nil {
				return err
			}
			p.awaited = time.Now()
		}
		if len(p.rows) == 0 && !p.exhausted {
			if err := p.fetch(ctx); err != nil {
				return err
			}
		}
		if err := p.step(ctx); err != nil {
			return err
		}
		progress(p.state)
	}
	return nil
}

// fetch reads the next rows. It finds none at the end of the job.
func (p *pass) fetch(ctx context.Context) error {
	s, concern := p.state, p.Job.concern
	if s.GetRetrying() {
		return readFailures(ctx, p.runner, s.GetName(), s.GetScanned(), min(s.GetTotal(), s.GetScanned()+DefaultBatch),
			func(f *jobv1.Failure) {
				p.rows = append(p.rows, row{f.GetKey(), true})
			})
	}
	if s.GetLast() == "" { // the first fetch fixes the last key, so that new instances cannot keep the job running
		extent, err := p.Database.Extent(ctx, concern.Name, p.filter.condition)
		if err != nil {
			return err
		}
		s.Indexed = extent.Indexed
		s.Total = extent.Count
		s.Last = extent.Last
		if extent.Count == 0 {
			return nil
		}
	}
	if s.GetIndexed() {
		keys, more, err := p.Database.Matches(ctx, concern.Name, p.filter.condition, s.GetCursor(), s.GetLast())
		for _, key := range keys {
			p.rows = append(p.rows, row{key, true})
		}
		p.exhausted = !more
		return err
	}
	return p.Database.Range(ctx, concern.Name, s.GetCursor(), s.GetLast(), func(key string, value []byte) {
		// A row that cannot be decoded counts as a match, so that it is not skipped unnoticed.
		m := concern.New()
		p.rows = append(p.rows, row{key, p.Job.Filter == "" || proto.Unmarshal(value, m) != nil || p.filter.matches(m)})
	})
}

// step submits one batch. If an instance fails, it records that, or prepares a smaller batch.
func (p *pass) step(ctx context.Context) error {
	rate := int(p.state.GetRate())
	if limit := min(int(p.state.GetBatch()), rate); p.size == 0 || p.size > limit {
		p.size = limit
	}
	var keys []string
	n := 0
	for ; n < len(p.rows) && len(keys) < p.size; n++ {
		if p.rows[n].matches {
			keys = append(keys, p.rows[n].key)
		}
	}
	// The pause precedes the batch, and any other commit during it voids the batch. All Drivers thus share the rate.
	if cost := len(keys) + (n-len(keys))/skipsPerInstance; !p.Unthrottled {
		if err := supervise.Sleep(ctx, time.Duration(cost)*time.Second/time.Duration(rate)-time.Since(p.paced)); err != nil {
			return err
		}
		p.paced = time.Now()
	}
	next := p.next(p.rows[:n])
	if n == 0 {
		next.State = jobv1.Job_STATE_DONE
	} else if len(keys) > 0 {
		next.Streak = 0
	}
	err := p.commit(ctx, &jobv1.Batch{Keys: keys, Next: next, Selection: p.Job.selection()})
	if err == nil {
		p.rows, p.size = p.rows[n:], 2*p.size
		return nil
	}
	e := txn.AsError(err)
	overtaken := e.Details[detailOvertaken] != ""
	if !overtaken {
		p.size = max(len(keys)/2, 1) // also after a timeout, for which the batch may have been too large
	}
	switch {
	case len(keys) == 0 || overtaken || isTransient(e): // no instance is to blame
		return err
	case len(keys) > 1: // the next step tries half of them
		return nil
	}
	// The only instance of the batch has failed. Record that in a batch without keys, which moves the cursor past it.
	next.Failed, next.Streak = next.GetFailed()+1, p.state.GetStreak()+1
	if next.GetStreak() >= maxStreak {
		next.State, next.Problem = jobv1.Job_STATE_PAUSED, fmt.Sprintf("%d instances in a row have failed", next.GetStreak())
	}
	p.rows = p.rows[n:]
	failure := &jobv1.Failure{Key: keys[0], Code: errcode.Name(e.Code), Message: txnstate.ErrorToProto(e).GetMessage()}
	if p.dryFailure != nil {
		p.dryFailure(failure)
	}
	return p.commit(ctx, &jobv1.Batch{Next: next, Failure: failure})
}

// isTransient reports whether a batch has failed because of the platform, so that the job should wait.
func isTransient(e *txn.Error) bool {
	if e.Details[detailInstance] != "" { // the job's own function has failed, whatever the code
		return false
	}
	deploying := e.Code == errcode.Unimplemented || e.Details[detailSelection] != ""
	return txnstate.MayRunAgain(txnstate.ErrorToProto(e)) || deploying || e.Code == errcode.DataLoss
}

// next returns the state after the given rows have been processed.
func (p *pass) next(rows []row) *jobv1.Job {
	s := proto.CloneOf(p.state)
	s.Sequence, s.Scanned, s.Problem = s.GetSequence()+1, s.GetScanned()+uint64(len(rows)), ""
	s.Total = max(s.GetTotal(), s.GetScanned()) // the scan also passes rows that are newer than the count
	if len(rows) > 0 {
		s.Cursor = rows[len(rows)-1].key
	}
	return s
}

// commit runs a batch, and adopts the state that it returns.
func (p *pass) commit(ctx context.Context, b *jobv1.Batch) error {
	ctx, cancel := context.WithTimeout(ctx, batchTimeout)
	defer cancel()
	b.DryRun = p.dryFailure != nil
	state, err := txn.Do(ctx, p.runner, txn.Invoke[*jobv1.Job](p.Job.batchFunction(), b))
	if err == nil {
		p.count(p.state, state)
		p.state = state
	}
	return err
}

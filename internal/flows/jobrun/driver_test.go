package jobrun_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
)

type rules struct{}

func (rules) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

// Debit fails with a code that the platform also uses for its outages.
func (rules) Debit(concern.Context, *account.Account, *account.Amount) (*account.Account, error) {
	return nil, txn.Errorf(errcode.Unavailable, "no debits")
}

var concerns = []rkcyimpl.Concern{account.NewAccount(rules{}), relation.NewCompany(nil), nested.NewTree(nil)}

func credit(tx txn.Tx, a *account.Account) error {
	account.Accounts(tx).Credit(a.GetId(), &account.Amount{Value: 1})
	return nil
}

func key(i int) string { return fmt.Sprintf("%03d", i) }

// bank is a job with its accounts. It is also the job's database, which changes only when a driver waits for it.
type bank struct {
	*concerntest.Runner
	t      *testing.T
	job    *jobrun.Job
	rows   map[string]proto.Message
	outage error
	// indexed makes an index serve every filter, and pages counts its uses.
	indexed bool
	pages   int
}

func newBank(t *testing.T, accounts int, d job.Definition) *bank {
	jobs, err := jobrun.Bind([]job.Definition{d}, concerns)
	if err != nil {
		t.Fatal(err)
	}
	b := &bank{t: t, job: jobs[0], Runner: concerntest.NewRunner(t, concerntest.Config{Concerns: concerns, Jobs: []job.Definition{d}})}
	for i := range accounts {
		b.Put(&account.Account{Id: key(i)})
	}
	return b
}

func (b *bank) Extent(_ context.Context, _ string, filter pgtype.Condition) (pgtype.Extent, error) {
	count := len(b.rows)
	if b.indexed {
		count = len(b.matching(filter))
	}
	return pgtype.Extent{Indexed: b.indexed, Count: uint64(count), Last: slices.Max(append(slices.Collect(maps.Keys(b.rows)), ""))}, nil
}

func (b *bank) matching(c pgtype.Condition) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.rows)), func(k string) bool {
		m := b.rows[k].ProtoReflect()
		filter, err := pgtype.CompileFilter(m.Descriptor(), c)
		b.must(err)
		return !filter.Matches(m)
	})
}

func (b *bank) Matches(_ context.Context, name string, filter pgtype.Condition, after, last string) ([]string, bool, error) {
	b.rows = b.Instances(name) // the index shows the job's own changes at once
	b.pages++
	keys := slices.DeleteFunc(b.matching(filter), func(k string) bool { return k <= after || k > last })
	return keys[:min(len(keys), 7)], len(keys) > 7, nil
}

func (b *bank) Range(_ context.Context, _, after, last string, each func(string, []byte)) error {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(b.rows)), func(k string) bool { return k <= after || k > last })
	for _, k := range keys[:min(len(keys), 7)] {
		value, _ := proto.Marshal(b.rows[k])
		each(k, value)
	}
	return nil
}

func (b *bank) Await(_ context.Context, name string, _ []string) error {
	b.rows = b.Instances(name)
	return b.outage
}

func (b *bank) driver() *jobrun.Driver {
	return &jobrun.Driver{Job: b.job, Database: b, Unthrottled: true}
}

func (b *bank) control(in *jobv1.Control) error {
	_, err := txn.Do(b.t.Context(), b, b.job.Control(in))
	return err
}

func (b *bank) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bank) start() { b.must(b.control(&jobv1.Control{Action: "start", Run: 1, Batch: 4})) }

func (b *bank) state() *jobv1.Job {
	s, err := jobrun.Read(b.t.Context(), b, b.job.Name)
	b.must(err)
	return s
}

func (b *bank) failures() (keys []string) {
	b.must(jobrun.Failures(b.t.Context(), b, b.state(), func(f *jobv1.Failure) { keys = append(keys, f.GetKey()) }))
	return keys
}

// want compares the balances, in key order.
func (b *bank) want(balances string) {
	b.t.Helper()
	var got string
	all := b.Instances(account.AccountConcern)
	for _, k := range slices.Sorted(maps.Keys(all)) {
		got += fmt.Sprint(all[k].(*account.Account).GetBalance())
	}
	if got != balances {
		b.t.Errorf("the balances are %s, want %s", got, balances)
	}
}

// around passes each batch to a function, which decides what becomes of it.
type around struct {
	txn.Runner
	batch func(n int, run func() (*txn.Result, error)) (*txn.Result, error)
	n     int
}

func (a *around) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	if s.Function == "" {
		return a.Runner.Run(ctx, s)
	}
	a.n++
	return a.batch(a.n, func() (*txn.Result, error) { return a.Runner.Run(context.Background(), s) })
}

// before returns a runner that calls do before batch number n.
func (b *bank) before(n int, do func()) txn.Runner {
	return &around{Runner: b, batch: func(at int, run func() (*txn.Result, error)) (*txn.Result, error) {
		if at == n {
			do()
		}
		return run()
	}}
}

func TestFailingInstancesHaveNoEffect(t *testing.T) {
	r := newBank(t, 10, job.New("bonus", func(tx txn.Tx, a *account.Account) error {
		_ = credit(tx, a)
		switch a.GetId() {
		case "000":
			return errors.New("plain")
		case "002":
			panic("boom")
		case "003":
			account.Accounts(tx).Debit(a.GetId(), &account.Amount{})
		case "004": // the function handles the error
			_, _ = account.Accounts(tx).Debit(a.GetId(), &account.Amount{}).Get()
		case "005", "006":
			relation.Companies(tx).Create(&relation.Company{Id: a.GetId(), Name: "same"})
		case "009":
			return txn.Errorf(errcode.Aborted, "never")
		}
		return nil
	}))
	failures := r.RunJob("bonus")
	r.want("0100110110")
	for k, want := range map[string]string{
		"000": "INTERNAL: plain", "002": "boom", "003": "UNAVAILABLE: no debits", "006": "ALREADY_EXISTS", "009": "never",
	} {
		if !strings.Contains(failures[k], want) {
			t.Errorf("the failure of %s is %q, want %q", k, failures[k], want)
		}
	}
	if s := r.state(); s.GetApplied() != 5 || s.GetFailed() != 5 || s.GetScanned() != 10 || len(failures) != 5 {
		t.Errorf("the state is %v, and the failures are %v", s, failures)
	}
}

func TestFunctionSeesWritesOfItsBatch(t *testing.T) {
	b := newBank(t, 5, job.New("carry", func(tx txn.Tx, a *account.Account) error {
		account.Accounts(tx).Upsert(&account.Account{Id: key(int(a.GetBalance()) + 1), Balance: a.GetBalance() + 1}, "balance")
		return nil
	}).Where("balance < 5"))
	b.RunJob("carry")
	b.want("012345")
}

func TestJobDoesNotCopyItsCopies(t *testing.T) {
	for name, insert := range map[string]func(account.AccountCalls, *account.Account){
		"create": func(c account.AccountCalls, a *account.Account) { c.Create(a) },
		"ensure": func(c account.AccountCalls, a *account.Account) { c.Ensure(a) },
		"upsert": func(c account.AccountCalls, a *account.Account) { c.Upsert(a, "balance") },
	} {
		d := job.New(name, func(tx txn.Tx, a *account.Account) error {
			insert(account.Accounts(tx), &account.Account{Id: "v2-" + a.GetId(), Balance: 1})
			return nil
		})
		b := newBank(t, 3, d)
		if failures := b.RunJob(name); len(failures) != 3 || !strings.Contains(failures["000"], "use Where") {
			t.Errorf("%s: without a filter, the failures are %v", name, failures)
		}
		b.want("000")

		b = newBank(t, 10, d.Where("NOT id = v2-*"))
		b.Put(&account.Account{Id: "zoe"}) // the copies precede the last key
		b.start()
		b.must(b.driver().Drive(t.Context(), b.before(2, func() { b.rows = b.Instances(account.AccountConcern) })))
		b.want("0000000000" + "11111111111" + "0")
		if s := b.state(); s.GetApplied() != 11 || s.GetScanned() <= 11 || s.GetTotal() != s.GetScanned() {
			t.Errorf("%s: the state is %v", name, s)
		}
	}
}

func TestInstancesChangeAheadOfTheDatabase(t *testing.T) {
	b := newBank(t, 8, job.New("bonus", credit).Where("balance < 5"))
	b.Put(&account.Account{Id: "001", Balance: 9})
	b.start()
	b.must(b.driver().Drive(t.Context(), b.before(1, func() {
		b.Put(&account.Account{Id: "002", Balance: 7}, &account.Account{Id: "003", Balance: 3}, &account.Account{Id: "999"})
		concerntest.Start(t, b.Runner, account.AccountDelete("005")).Ok()
	})))
	b.want("19741110")
	if s := b.state(); s.GetApplied() != 5 || s.GetFailed() != 0 || s.GetState() != jobv1.Job_STATE_DONE {
		t.Errorf("the state is %v", s)
	}
}

// Batches are lost, lose their responses, arrive late or twice, and compete with another driver.
func TestUnreliableBatchesApplyOnce(t *testing.T) {
	for seed := range uint64(20) {
		// The job changes the field of its filter, and the instance still matches afterwards.
		b, random := newBank(t, 30, job.New("bonus", credit).Where("balance < 5")), rand.New(rand.NewPCG(seed, 0))
		b.indexed = seed%2 == 0
		var late []func() (*txn.Result, error)
		runner := &around{Runner: b}
		runner.batch = func(_ int, run func() (*txn.Result, error)) (*txn.Result, error) {
			late = append(late, run)
			switch random.IntN(8) {
			case 0:
				_, _ = run()
				fallthrough
			case 1:
				return nil, txn.Errorf(errcode.DeadlineExceeded, "no response")
			case 2:
				_, _ = late[random.IntN(len(late))]()
			case 3:
				_ = b.driver().Drive(t.Context(), runner)
			}
			return run()
		}
		b.start()
		for d := b.driver(); b.state().GetState() == jobv1.Job_STATE_RUNNING; {
			_ = d.Drive(t.Context(), runner)
		}
		b.want(strings.Repeat("1", 30))
		if s := b.state(); s.GetApplied() != 30 || s.GetFailed() != 0 {
			t.Errorf("seed %d: the state is %v", seed, s)
		}
	}
}

func TestControl(t *testing.T) {
	b := newBank(t, 10, job.New("bonus", credit))
	refuse := func(actions ...string) {
		t.Helper()
		for _, action := range actions {
			if err := b.control(&jobv1.Control{Action: action, Run: 1}); txn.CodeOf(err) != errcode.FailedPrecondition {
				t.Errorf("%s of a job that is %s: %v", action, jobrun.StateText(b.state()), err)
			}
		}
	}
	refuse("pause", "resume", "cancel", "retry")
	b.start()
	b.must(b.driver().Drive(t.Context(), b.before(2, func() { b.must(b.control(&jobv1.Control{Action: "pause"})) })))
	b.want("1111000000")
	refuse("start", "retry")

	b.Advance(30 * 24 * time.Hour)
	b.must(b.control(&jobv1.Control{Action: "resume"}))
	b.start() // a second operator
	b.must(b.driver().Drive(t.Context(), b.before(2, func() { b.must(b.control(&jobv1.Control{Action: "cancel"})) })))
	b.want("1111111100")
	refuse("start", "resume", "pause", "retry")

	b.RunJob("bonus")
	b.want("2222222211")
	refuse("start", "resume", "cancel", "retry")
}

func TestStreakPausesAndRetryRunsOnlyFailures(t *testing.T) {
	fails := func(id string) bool { return id > "000" }
	b := newBank(t, 105, job.New("bonus", func(tx txn.Tx, a *account.Account) error {
		if fails(a.GetId()) {
			return errors.New("bug")
		}
		return credit(tx, a)
	}))
	drive := func(action string, runner txn.Runner) {
		t.Helper()
		b.must(b.control(&jobv1.Control{Action: action, Run: 1}))
		b.must(b.driver().Drive(t.Context(), runner))
	}
	drive("start", b)
	if s := b.state(); s.GetState() != jobv1.Job_STATE_PAUSED || s.GetFailed() != 100 || s.GetProblem() == "" {
		t.Fatalf("the state is %v", s)
	}
	b.wantProblems("job_failed")
	fails = func(id string) bool { return id == "002" || id == "100" }
	drive("resume", b)
	b.want("1" + strings.Repeat("0", 100) + "1111")

	drive("retry", b.before(12, func() { b.must(b.control(&jobv1.Control{Action: "pause"})) }))
	if got, applied := b.failures(), int(b.state().GetApplied()); got[0] != "002" || applied == 5 || len(got) != 105-applied {
		t.Errorf("after %d instances have succeeded, the failures are %v", applied, got)
	}
	drive("resume", b)
	b.want("110" + strings.Repeat("1", 97) + "01111")
	if got := b.failures(); !slices.Equal(got, []string{"002", "100"}) {
		t.Errorf("the failures are %v", got)
	}
}

func TestOutageIsShownAndIsNoFailure(t *testing.T) {
	b := newBank(t, 3, job.New("bonus", credit))
	b.start()
	b.outage = txn.Errorf(errcode.Unavailable, "the database lags")
	if err := b.driver().Drive(t.Context(), b); err == nil || b.state().GetProblem() != "the database lags" {
		t.Errorf("the error is %v, and the state is %v", err, b.state())
	}
	b.wantProblems("job_stopped")
	b.outage = nil
	b.must(b.driver().Drive(t.Context(), b))
	b.want("111")
	if b.state().GetProblem() != "" {
		t.Errorf("the state is %v", b.state())
	}
}

// A driver with a narrower filter than the processors' would skip instances, and report success.
func TestDriverWithAnotherSelectionIsRefused(t *testing.T) {
	bonus := job.New("bonus", credit).Where("balance < 5")
	for _, other := range []job.Definition{bonus.Where("id = 001"), bonus.Where("id = none"), job.New("bonus", fell)} {
		b := newBank(t, 3, bonus)
		d := newBank(t, 0, other).driver()
		d.Database = b
		_, err := d.DryRun(t.Context(), b.Run, &jobv1.Control{}, func(*jobv1.Job) {}, func(*jobv1.Failure) {})
		if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "every account where balance < 5") {
			t.Errorf("the dry run with the filter %q: %v", other.Filter, err)
		}
		b.start()
		if err := d.Drive(t.Context(), b); err == nil || b.state().GetScanned() != 0 {
			t.Errorf("the run with the filter %q is in the state %v: %v", other.Filter, b.state(), err)
		}
		b.wantProblems("job_stopped")
		b.must(b.driver().Drive(t.Context(), b))
		b.want("111")
	}
}

func TestDryRunTakesItsTimeFromTheProcessors(t *testing.T) {
	b := newBank(t, 0, job.New("bonus", credit))
	b.Advance(100 * 365 * 24 * time.Hour)
	s, err := b.driver().DryRun(t.Context(), b.Run, &jobv1.Control{}, func(*jobv1.Job) {}, func(*jobv1.Failure) {})
	if err != nil || time.UnixMilli(s.GetTimeMs()).Sub(b.Now()).Abs() > time.Minute {
		t.Errorf("the state is %v at %v: %v", s, b.Now(), err)
	}
}

func TestRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, began := newBank(t, 20, job.New("bonus", credit)), time.Now()
		b.must(b.control(&jobv1.Control{Action: "start", Run: 1, Rate: 2}))
		d := b.driver()
		d.Unthrottled = false
		b.must(d.Drive(t.Context(), b))
		if took := time.Since(began); took != 10*time.Second {
			t.Errorf("20 instances at 2 per second took %v", took)
		}
	})
}

func TestBindRejectsInvalidJobs(t *testing.T) {
	valid, trees := job.New("bonus", credit), job.New("fell", fell)
	for want, jobs := range map[string][]job.Definition{
		"listed twice":         {valid, valid},
		"a name that matches":  {job.New("a/1", credit)},
		"not the type":         {job.New("x", func(txn.Tx, *account.Amount) error { return nil })},
		"ballance":             {valid.Where("ballance = 0")},
		"has the type text":    {valid.Where("id < now-90d")},
		"the time now-1d":      {valid.Where(`id < "now-1d"`)},
		"has the type bigint":  {valid.Where("balance < now")},
		"6m is ambiguous":      {trees.Where("planted < now-6m")},
		"180d for six months":  {trees.Where("planted < now-6mo")},
		"365d for a year":      {trees.Where("planted < now-1y")},
		"the time now()":       {valid.Where(`id < "now()"`)},
		`"now-3w" is not`:      {trees.Where("planted < now-3w")},
		`"now-999999d" is not`: {trees.Where("planted < now-999999d")},
	} {
		if _, err := jobrun.Bind(jobs, concerns); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %q", err, want)
		}
	}
}

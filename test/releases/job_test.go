package releases

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// envBankMigrations makes the test binary run bankMain with the migrations in the given directory.
const envBankMigrations = "RKCY_TEST_BANK_MIGRATIONS"

// bankMain is an application whose payments move multiples of 1,000, and whose job adds 1 to each balance. The last
// three digits of a balance thus count how often the job has been applied to it.
func bankMain(migrations string) int {
	return cli.Main(platform.Application{
		Name: "bank", Migrations: os.DirFS(migrations),
		Concerns: []platform.Concern{account.NewAccount(bank{})},
		Services: []platform.Service{account.NewBank(bank{})},
		Jobs: []job.Definition{
			job.New("bonus", func(tx txn.Tx, a *account.Account) error {
				account.Accounts(tx).Credit(a.Id, &account.Amount{Value: 1})
				if a.Id == "frozen" && a.Balance == 0 {
					return txn.Errorf(errcode.FailedPrecondition, "the account is frozen")
				}
				return nil
			}),
			job.New("check", func(_ txn.Tx, a *account.Account) error {
				return fmt.Errorf("it has %d", a.Balance)
			}).Where(`id = "frozen"`),
		},
	})
}

type bank struct{}

func (bank) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.Value
	return a, nil
}

func (bank) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.Value
	return a, nil
}

func (bank) Pay(tx txn.Tx, in *account.PayRequest) (*account.Account, error) {
	account.Accounts(tx).Debit(in.InvoiceId, &account.Amount{Value: 1000})
	return account.Accounts(tx).Credit(in.AccountId, &account.Amount{Value: 1000}).Get()
}

func TestJobSurvivesKill(t *testing.T) {
	t.Parallel()
	jobSurvivesKill(t, 2000, 500)
}

func TestDrillJobOverAMillionSurvivesKill(t *testing.T) {
	programtest.LongDrill(t)
	jobSurvivesKill(t, 1_000_000, 50_000)
}

// jobSurvivesKill runs a job next to payments, and kills first its drivers, and then the processor in the middle of it.
func jobSurvivesKill(t *testing.T, accounts, rate int) {
	s, migrations := programtest.NewBareServers(t), t.TempDir()
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.WriteFile(fmt.Sprintf("name: %s\nconcerns: [{name: account, partitions: 4}]\nstorage: {targets: [{name: main}]}\n"+
		"processor: {workers: 2}\nwithout_partition_key: [all]\n", s.Name))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	env := append(s.Env(), envBankMigrations+"="+migrations)
	run := func(args ...string) programtest.Result {
		return programtest.RunProgram(t, self, env, append(args, "-f", s.File)...)
	}
	background := func(args ...string) *programtest.Process {
		cmd := exec.Command(self, append(args, "-f", s.File)...)
		cmd.Env = slices.Concat(os.Environ(), env)
		return programtest.Spawn(t, cmd)
	}
	run("db", "draft", "--dir", migrations).Want(t, 0)
	run("db", "migrate").Want(t, 0)
	run("platform", "update").Want(t, 0)
	db, err := pgx.Connect(t.Context(), s.DSN)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close(context.Background())
	if _, err := db.Exec(t.Context(), fmt.Sprintf(`SET rkcy.writer = 'on';
INSERT INTO account (id, balance, rkcy_version, rkcy_time) SELECT 'a' || i, 1000000000, 1, now() FROM generate_series(1, %d) i
UNION ALL SELECT 'frozen', 0, 1, now()`, accounts)); err != nil {
		t.Fatal(err)
	}

	var edge atomic.Pointer[grpc.ClientConn]
	serve := func() *programtest.Process {
		p := programtest.LaunchProgram(t, self, env, "-f", s.File, "--role", "edge,process", "--session-timeout", "6s").AwaitReady()
		conn, err := grpc.NewClient(p.Addresses.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		edge.Store(conn)
		return p
	}
	store := func() *programtest.Process { return background("run", "--role", "storage", "--session-timeout", "6s") }
	drivers, processor := []*programtest.Process{store(), store()}, serve()
	pay := func(ctx context.Context, from, to string) error {
		_, err := account.NewBankClient(edge.Load()).Pay(ctx, &account.PayRequest{InvoiceId: from, AccountId: to})
		return err
	}
	if accounts < 100_000 {
		run("instance", "job", "start", "bonus", "--dry-run", "--rate", "100000").Want(t, 3,
			fmt.Sprintf("%d applied, 1 failed", accounts), `"frozen": FAILED_PRECONDITION`)
		run("instance", "job", "start", "check").Want(t, 3, "0 applied, 1 failed")
		run("instance", "job", "list").Want(t, 0, "bonus: not started", "check: done")
		run("platform", "pause", "--job", "check").Want(t, 3, "cannot pause job check, because it is done")
		run("platform", "resume", "--job", "bonus", "--rate", "5").Want(t, 3, "cannot resume job bonus, because it is not started")
	}

	ctx, stop := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stop()
	var paid atomic.Int64
	traffic.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			if pay(ctx, fmt.Sprint("a", 1+rand.IntN(accounts)), fmt.Sprint("a", 1+rand.IntN(accounts))) == nil {
				paid.Add(1)
			}
		}
	})

	began := time.Now()
	start := []string{"instance", "job", "start", "bonus", "--rate", fmt.Sprint(rate), "--batch", fmt.Sprint(min(rate/10, 500))}
	operators := []*programtest.Process{background(start...), background(start...)}
	// advance waits until the table shows that the job has passed a number of accounts.
	advance := func(to int) (scanned int) {
		for scanned < to {
			before := scanned
			testkit.Eventually(t, "the job advances", func() error {
				err := db.QueryRow(t.Context(), "SELECT (job->>'scanned')::int FROM rkcy_job WHERE id = 'bonus'").Scan(&scanned)
				if err == nil && scanned == before {
					return fmt.Errorf("it is still at %d", scanned)
				}
				return err
			})
		}
		return scanned
	}
	killed := func(at int, processes ...*programtest.Process) {
		for _, p := range processes {
			p.Kill()
		}
		t.Logf("killed after %d accounts and %v", at, time.Since(began))
		if at >= accounts {
			t.Fatal("the job had already ended")
		}
	}
	killed(advance(accounts/10), drivers[0], drivers[1], operators[0])
	store()
	store()
	killed(advance(accounts/2), processor)
	serve()
	advance(accounts)
	if code := operators[1].Exit(); code != 3 {
		t.Errorf("the exit code is %d, want 3 for the failed account:\n%s", code, operators[1].Log())
	}
	stop()
	t.Logf("%d accounts and %d payments in %v", accounts, paid.Load(), time.Since(began))

	run("instance", "job", "list").Want(t, 0, fmt.Sprintf("bonus: done, %[1]d of %[1]d scanned, %[2]d applied, 1 failed",
		accounts+1, accounts))
	run("instance", "job", "list", "bonus", "--json").Want(t, 0, `"key":"frozen"`, "the account is frozen")
	run("instance", "job", "start", "bonus").Want(t, 3, "--run 2")
	if err := pay(t.Context(), "a1", "frozen"); err != nil {
		t.Fatal(err)
	}
	run("instance", "job", "start", "--failed", "bonus", "--reason", "thawed").Want(t, 0, fmt.Sprintf("%d applied, 0 failed", accounts+1))
	run("platform", "show", "--audit").Want(t, 0, "retry job", "thawed")
	testkit.Eventually(t, "each account has one bonus", func() error {
		var once, sum int
		err := db.QueryRow(t.Context(),
			"SELECT count(*) FILTER (WHERE balance % 1000 = 1), sum(balance)::bigint FROM account").Scan(&once, &sum)
		if want := accounts*1_000_000_001 + 1; err == nil && (once != accounts+1 || sum != want) {
			return fmt.Errorf("%d accounts have one bonus, and the sum is off by %d", once, sum-want)
		}
		return err
	})
	if paid.Load() == 0 {
		t.Error("no payment succeeded during the job")
	}
}

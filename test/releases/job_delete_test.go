package releases

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

const (
	// envOrchardMigrations makes the test binary run orchardMain with the migrations in the given directory.
	envOrchardMigrations = "RKCY_TEST_ORCHARD_MIGRATIONS"
	// envJobRows sets the size of TestDrillJobDeletesOldRows, for example to 2000000.
	envJobRows = "RKCY_TEST_JOB_ROWS"
)

// orchardMain is an application whose job deletes the old trees, and counts them in the account "felled".
func orchardMain(migrations string) int {
	return cli.Main(platform.Application{
		Name: "orchard", Migrations: os.DirFS(migrations),
		Concerns: []platform.Concern{account.NewAccount(bank{}), nested.NewTree(nil)},
		Services: []platform.Service{account.NewBank(orchard{})},
		Jobs: []job.Definition{job.New("fell", func(tx txn.Tx, tree *nested.Tree) error {
			if tree.Id == "oak" {
				return txn.Errorf(errcode.FailedPrecondition, "the oak is protected")
			}
			account.Accounts(tx).Credit("felled", &account.Amount{Value: 1})
			nested.Trees(tx).Delete(tree.Id)
			return nil
		}).Where("planted < now-90d")},
	})
}

type orchard struct{}

// Pay replants the tree that InvoiceId names, which changes the indexed column.
func (orchard) Pay(tx txn.Tx, in *account.PayRequest) (*account.Account, error) {
	nested.Trees(tx).Update(&nested.Tree{Id: in.InvoiceId, Planted: timestamppb.New(tx.Now())}, "planted")
	return &account.Account{}, nil
}

func TestJobDeletesOldRows(t *testing.T) {
	t.Parallel()
	jobDeletesOldRows(t, 4000)
}

func TestDrillJobDeletesOldRows(t *testing.T) {
	programtest.LongDrill(t)
	rows, err := strconv.Atoi(cmp.Or(os.Getenv(envJobRows), "100000"))
	if err != nil {
		t.Fatalf("%s: %v", envJobRows, err)
	}
	jobDeletesOldRows(t, rows)
}

// jobDeletesOldRows lets a schedule delete the older half of a table, while requests make some of those rows new again.
// It kills the process in the middle. The next run must read almost nothing.
func jobDeletesOldRows(t *testing.T, rows int) {
	s, migrations := programtest.NewBareServers(t), t.TempDir()
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.WriteFile(fmt.Sprintf("name: %s\nstorage: {targets: [{name: main}]}\n"+
		"schedules: [{name: nightly, cron: %q, job: fell, missed: once}]\n",
		s.Name, audit.DistantCron()))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	env := append(s.Env(), envOrchardMigrations+"="+migrations)
	run := func(args ...string) programtest.Result {
		return programtest.RunProgram(t, self, env, append(args, "-f", s.File)...)
	}
	run("db", "draft", "--dir", migrations).Want(t, 0)
	run("db", "migrate").Want(t, 0)
	run("platform", "update").Want(t, 0)
	conn, err := pgx.Connect(t.Context(), s.DSN)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	db := orchardDatabase{t, conn}
	// The even trees are old. The statistics keep saying so, because nothing analyzes or vacuums the table afterwards.
	db.exec(fmt.Sprintf(`SET rkcy.writer = 'on';
ALTER TABLE tree SET (autovacuum_enabled = false);
INSERT INTO account (id, balance, rkcy_version, rkcy_time) VALUES ('felled', 0, 1, now());
INSERT INTO tree (id, planted, leaves, labels, by_number, by_bool, rkcy_version, rkcy_time)
SELECT CASE i WHEN 0 THEN 'oak' ELSE 't' || i END, now() - (100 - i %% 2 * 50) * interval '1 day' - i * interval '1 ms',
'[]', '{}', '{}', '{}', 1, now() FROM generate_series(0, %d) i;
CREATE INDEX tree_planted ON tree (planted NULLS FIRST, id); -- as for the option list: "planted"
ANALYZE tree`, rows))

	var edge atomic.Pointer[grpc.ClientConn]
	serve := func() *programtest.Process {
		p := programtest.LaunchProgram(t, self, env, "-f", s.File, "--role", "edge,process,storage", "--session-timeout", "6s",
			"--metrics-listen", "127.0.0.1:0").AwaitReady()
		conn, err := grpc.NewClient(p.Addresses.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		edge.Store(conn)
		return p
	}
	p := serve()

	ctx, stop := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stop()
	var replanted []string
	var answered atomic.Int64
	traffic.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			id := fmt.Sprint("t", 1+rand.IntN(rows))
			if _, err := account.NewBankClient(edge.Load()).Pay(t.Context(), &account.PayRequest{InvoiceId: id}); err == nil {
				replanted = append(replanted, id)
				answered.Add(1)
			}
		}
	})

	// The scheduled run inherits this rate, at which it would take 50 s.
	run("instance", "job", "start", "fell", "--rate", fmt.Sprint(rows/100), "--detach").Want(t, 0)
	run("instance", "job", "cancel", "fell").Want(t, 0)
	run("schedule", "run", "nightly", "--reason", "test").Want(t, 0)
	db.until(fmt.Sprintf("job->>'run' = '2' AND (job->>'scanned')::int >= %d", rows/50))
	p.Kill()
	if db.job("job->>'state'") != int(jobv1.Job_STATE_RUNNING) {
		t.Fatal("the job had already ended")
	}
	p = serve()
	before := answered.Load()
	run("platform", "resume", "--job", "fell", "--rate", fmt.Sprint(rows/10), "--detach").Want(t, 0)
	db.awaitRun(2)
	stop()
	traffic.Wait()
	if answered.Load() == before {
		t.Error("no request succeeded during the job")
	}

	felled := db.number("SELECT balance FROM account")
	t.Logf("felled %d of %d trees next to %d requests", felled, rows, len(replanted))
	if left := db.number("SELECT count(*) FROM tree WHERE id <> 'oak'"); left != rows-felled {
		t.Errorf("%d trees are left and %d were felled, but there were %d", left, felled, rows)
	}
	for what, sql := range map[string]string{
		"old trees are left":      "SELECT count(*) FROM tree WHERE planted < now() - interval '90 days' AND id <> 'oak'",
		"young trees are missing": fmt.Sprintf("SELECT %d - count(*) FROM tree WHERE id ~ '[13579]$'", (rows+1)/2),
		"replanted trees are missing": fmt.Sprintf("SELECT count(*) FROM unnest('{%s}'::text[]) r(id) LEFT JOIN tree USING (id) "+
			"WHERE planted IS NULL", strings.Join(replanted, ",")),
	} {
		if n := db.number(sql); n != 0 {
			t.Errorf("%d %s", n, what)
		}
	}
	testkit.Eventually(t, "the schedule's run ends", func() error {
		if out := run("status", "--schedules").Stdout; !strings.Contains(out, "waiting") {
			return fmt.Errorf("the schedule is %s", out)
		}
		return nil
	})
	run("status").Want(t, 1, "error: job fell has failed for 1 of")

	db.exec("VACUUM tree") // as autovacuum would have done by the next night; it leaves the distribution in the statistics
	// The counts include every session, and a preload of a large table can outlast the job.
	testkit.Until(t, "preloading ends", func() bool { return strings.Contains(metricsOf(t, p), "rkcy_partitions_preloading 0") })
	rowsBefore, buffersBefore := db.reads()
	run("schedule", "run", "nightly", "--reason", "test").Want(t, 0)
	db.awaitRun(3)
	rowsAfter, buffersAfter := db.reads()
	read, buffers := rowsAfter-rowsBefore, buffersAfter-buffersBefore
	t.Logf("the next run read %d rows and %d buffers", read, buffers)
	if read == 0 || read > 20 || buffers > 100 {
		t.Error("it should have read the oak, and little else")
	}
	run("instance", "job", "list").Want(t, 0, "fell: done, 1 of 1 scanned, 0 applied, 1 failed, through an index")
	wantMetrics(t, p, `rkcy_job_instances_total{job_name="fell",outcome="failed"} 1`, `rkcy_job_remaining{job_name="fell"} 0`,
		`rkcy_job_run_age_seconds{job_name="fell"}`)
	run("instance", "job", "cancel", "fell").Want(t, 0)
	testkit.Eventually(t, "the accepted failure is no problem", func() error {
		if r := run("status"); strings.Contains(r.Stdout+r.Stderr, "job_failed") {
			return fmt.Errorf("%s%s", r.Stdout, r.Stderr)
		}
		return nil
	})
}

func wantMetrics(t *testing.T, p *programtest.Process, samples ...string) {
	t.Helper()
	text := metricsOf(t, p)
	for _, sample := range samples {
		if !strings.Contains(text, sample) {
			t.Errorf("the metrics lack %s", sample)
		}
	}
}

func metricsOf(t *testing.T, p *programtest.Process) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addresses.Metrics+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// orchardDatabase is the test's connection to the tables of orchardMain.
type orchardDatabase struct {
	t    *testing.T
	conn *pgx.Conn
}

func (d orchardDatabase) exec(sql string) {
	d.t.Helper()
	if _, err := d.conn.Exec(d.t.Context(), sql); err != nil {
		d.t.Fatal(err)
	}
}

func (d orchardDatabase) number(sql string) (n int) {
	d.t.Helper()
	if err := d.conn.QueryRow(d.t.Context(), sql).Scan(&n); err != nil {
		d.t.Fatal(err)
	}
	return n
}

// job evaluates an expression on the job's state. It returns 0 if there is none yet.
func (d orchardDatabase) job(expression string) int {
	d.t.Helper()
	return d.number("SELECT coalesce((SELECT (" + expression + ")::bigint FROM rkcy_job WHERE id = 'fell'), 0)")
}

// until waits for an SQL condition on the job's state, for as long as the job makes progress.
func (d orchardDatabase) until(condition string) {
	d.t.Helper()
	for {
		sequence := d.job("job->>'sequence'")
		if d.job("("+condition+")::int") == 1 {
			return
		}
		testkit.Until(d.t, "the job advances", func() bool { return d.job("job->>'sequence'") != sequence })
	}
}

func (d orchardDatabase) awaitRun(run int) {
	d.t.Helper()
	d.until(fmt.Sprintf("job->>'run' = '%d' AND job->>'state' = '%d'", run, jobv1.Job_STATE_DONE))
}

// reads returns how many rows and buffers of the trees and their indexes all sessions have read.
func (d orchardDatabase) reads() (rows, buffers int) {
	d.t.Helper()
	// A session reports its counts only now and then, but always when it ends. The program reconnects.
	d.exec(`SELECT pg_stat_force_next_flush(); SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'`)
	rows = d.number(`SELECT (seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname = 'tree'))::bigint
FROM pg_stat_user_tables WHERE relname = 'tree'`)
	buffers = d.number(`SELECT heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit
FROM pg_statio_user_tables WHERE relname = 'tree'`)
	return rows, buffers
}

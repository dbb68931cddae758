package releases

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// envOldRows sets the number of rows, and of scheduled calls, in TestDrillOldDeployment.
const envOldRows = "RKCY_TEST_OLD_ROWS"

// container holds the memory settings of a manifest in deploy/kubernetes/base.
type container struct {
	goLimit  string
	limitMiB int
}

var (
	processContainer = container{"GOMEMLIMIT=768MiB", 1024}
	adminContainer   = container{"GOMEMLIMIT=192MiB", 256}
)

// footprint is the peak memory and the CPU time of a process.
type footprint struct {
	peakMiB int
	cpu     time.Duration
}

func (f footprint) String() string { return fmt.Sprintf("%d MiB, %v of CPU", f.peakMiB, f.cpu) }

// footprintOf returns what the process has used so far, or zero if it has exited.
func footprintOf(p *programtest.Process) (f footprint) {
	memory, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Cmd.Process.Pid))
	_, peak, found := strings.Cut(string(memory), "VmHWM:")
	fields := strings.Fields(string(stat))
	if !found || len(fields) < 15 {
		return f
	}
	kib, _ := strconv.Atoi(strings.Fields(peak)[0])
	user, _ := strconv.Atoi(fields[13])
	system, _ := strconv.Atoi(fields[14])
	return footprint{kib >> 10, time.Duration(user+system) * 10 * time.Millisecond}
}

// oldDeployment is the ledger with an index and renewals, with default settings.
type oldDeployment struct {
	*programtest.Platform
	t       *testing.T
	release release
	api     protoreflect.ServiceDescriptor
	active  *programtest.Process
}

func (d *oldDeployment) env(c container) []string {
	return append(d.Env(), "RKCY_NAME="+d.Name, c.goLimit)
}

func (d *oldDeployment) start() *programtest.Process {
	d.t.Helper()
	return programtest.LaunchProgram(d.t, d.release.path("build/ledger"), d.env(processContainer), "-f", d.File).AwaitReady()
}

func (d *oldDeployment) wantWithin(c container, what string, f footprint) {
	d.t.Helper()
	d.t.Logf("measured: %s: %v", what, f)
	if f.peakMiB == 0 || f.peakMiB > c.limitMiB {
		d.t.Errorf("%s needs %d MiB, but its manifest allows %d", what, f.peakMiB, c.limitMiB)
	}
}

// command runs a command in the container of an operator.
func (d *oldDeployment) command(args ...string) {
	d.t.Helper()
	cmd := exec.Command(d.release.path("build/ledger"), append(args, "-f", d.File)...)
	cmd.Env = slices.Concat(os.Environ(), d.env(adminContainer))
	p, used := programtest.Spawn(d.t, cmd), footprint{}
	for ; !p.Ended(); time.Sleep(5 * time.Millisecond) { // the peak in the exit status would include this test's own
		used.peakMiB = max(used.peakMiB, footprintOf(p).peakMiB)
	}
	if code := p.Exit(); code != 0 {
		d.t.Fatalf("%q has exit code %d", args, code)
	}
	used.cpu = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Millisecond)
	d.wantWithin(adminContainer, strings.Join(args[:min(len(args), 2)], " "), used)
}

func (d *oldDeployment) dial(p *programtest.Process) *client.Client {
	d.t.Helper()
	c, err := client.New(client.Config{Addrs: []string{p.Addresses.GRPC}})
	if err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(c.Close)
	return c
}

// forRange calls a method for all accounts up to end, in chunks.
func (d *oldDeployment) forRange(method string, end int, due time.Time) {
	d.t.Helper()
	const chunk = 500
	c := d.dial(d.active)
	g, ctx := errgroup.WithContext(d.t.Context())
	g.SetLimit(4)
	for first := 0; first < end && ctx.Err() == nil; first += chunk {
		in := object{"first": first, "end": min(first+chunk, end), "dueMs": due.UnixMilli()}
		g.Go(func() error {
			for {
				err := invoke(ctx, c, d.api, method, in, nil)
				if status.Code(err) != codes.ResourceExhausted { // otherwise the database is behind
					return err
				}
				time.Sleep(200 * time.Millisecond)
			}
		})
	}
	if err := g.Wait(); err != nil {
		d.t.Fatal(err)
	}
}

// awaitCount waits until a query returns want, for as long as its result keeps changing.
func (d *oldDeployment) awaitCount(want int, sql string) {
	d.t.Helper()
	for got := -1; got != want; {
		last := got
		testkit.Eventually(d.t, sql, func() (err error) {
			time.Sleep(time.Second)
			got, err = programtest.Value[int](d.Platform, sql)
			if err == nil && got == last {
				return fmt.Errorf("it stays at %d, want %d", got, want)
			}
			return err
		})
	}
}

const countCalls = "SELECT coalesce(sum(calls), 0)::bigint FROM rkcy_scheduled_total"

func (d *oldDeployment) transfer(ctx context.Context, c *client.Client) error {
	return invoke(ctx, c, d.api, "Transfer", object{"from": "payer", "to": "payee", "amount": 1}, nil)
}

// awaitSettled waits until a process has finished its background work, such as preloading.
func (d *oldDeployment) awaitSettled(p *programtest.Process) {
	d.t.Helper()
	for range 120 {
		before := footprintOf(p).cpu
		time.Sleep(2 * time.Second)
		if footprintOf(p).cpu-before < 200*time.Millisecond {
			return
		}
	}
	d.t.Fatal("the process does not become idle")
}

// takeOver kills the active process, and returns what a warm standby has used until it has settled again.
func (d *oldDeployment) takeOver(what string) footprint {
	d.t.Helper()
	standby := d.start()
	d.awaitSettled(standby)
	d.wantWithin(processContainer, "the active process before "+what, footprintOf(d.active))
	before := footprintOf(standby)
	d.active.Kill()
	d.active = standby
	if err := d.transfer(d.t.Context(), d.dial(standby)); err != nil {
		d.t.Fatal(err)
	}
	d.awaitSettled(standby)
	used := footprintOf(standby)
	used.cpu -= before.cpu
	d.wantWithin(processContainer, what, used)
	return used
}

// awaitGreen waits until the problems of a takeover have ended, and then measures status.
func (d *oldDeployment) awaitGreen() {
	d.t.Helper()
	testkit.Eventually(d.t, "status is green", func() error {
		if r := d.release.shell(d.t, d.env(adminContainer), "ledger status"); r.Code != 0 {
			return fmt.Errorf("%s%s", r.Stdout, r.Stderr)
		}
		return nil
	})
	d.command("status")
}

// A deployment with many rows and as many scheduled calls goes through the operators' procedures within the memory limits
// of the manifests. Then half of the calls come due at the same moment.
func TestDrillOldDeployment(t *testing.T) {
	programtest.LongDrill(t)
	rows, err := strconv.Atoi(cmp.Or(os.Getenv(envOldRows), "100000"))
	if err != nil {
		t.Fatal(err)
	}
	r := firstRelease(t).edited(t, "renewal")
	d := &oldDeployment{Platform: programtest.NewBareServers(t), t: t, release: r}
	d.DSN, d.File = devpostgres.Test(t).NewDatabase(t), r.path("platform.yaml")
	r.shell(t, d.env(adminContainer), "rm db/migrations/* && make generate build && ledger db draft --dir db/migrations && "+
		"ledger db migrate && ledger platform update").Want(t, 0)
	d.api, d.active = r.api(t), d.start()
	accounts := object{"accounts": []object{{"id": "payer", "holder": "bank"}, {"id": "payee", "holder": "bank"}}}
	if err := invoke(t.Context(), d.dial(d.active), d.api, "Open", accounts, nil); err != nil {
		t.Fatal(err)
	}
	d.forRange("Enroll", rows, time.Time{})

	const few = 10_000
	nextMonth := time.Now().Add(30 * 24 * time.Hour)
	d.forRange("Renew", few, nextMonth)
	d.awaitCount(few, countCalls)
	young := d.takeOver("a takeover with 10,000 calls")
	d.awaitGreen()

	began := time.Now()
	d.forRange("Renew", rows, nextMonth)
	scheduling := time.Since(began)
	d.awaitCount(rows, countCalls)
	old := d.takeOver(fmt.Sprintf("a takeover with %d calls", rows))
	d.awaitGreen()
	t.Logf("measured: the takeover has needed %.2f times the memory, and %.2f times the CPU time",
		float64(old.peakMiB)/float64(young.peakMiB), old.cpu.Seconds()/young.cpu.Seconds())

	backup := filepath.Join(t.TempDir(), "backup")
	d.command("db", "backup", backup)
	d.active.Stop()
	d.LoseDatabase()
	testkit.Eventually(t, "no process is running", func() error {
		dryRun := r.shell(t, d.env(adminContainer), "ledger log recover --dry-run --backup "+backup)
		if dryRun.Code != 0 {
			return fmt.Errorf("%s%s", dryRun.Stdout, dryRun.Stderr)
		}
		return nil
	})
	d.command("log", "recover", "--yes", "--accept-loss", "--backup", backup)
	d.active = d.start()
	d.awaitSettled(d.active)
	d.wantWithin(processContainer, "a start after the recovery", footprintOf(d.active))
	d.active.Stop()
	d.active = d.start()

	d.runFlood(rows/2, time.Now().Add(scheduling+5*time.Second))
	d.awaitCount(rows/2, "SELECT count(*) FROM account WHERE balance = 1 AND id LIKE 'user%'")
	d.awaitCount(0, "SELECT count(*) FROM account WHERE balance NOT IN (0, 1) AND id LIKE 'user%'")
	d.awaitCount(rows-rows/2, countCalls)
	d.awaitGreen()
	r.shell(t, d.env(adminContainer), "ledger db verify").Want(t, 0)
	d.active.Stop()
}

// runFlood moves a number of calls to the same moment, and waits until they have run. No request may fail meanwhile.
func (d *oldDeployment) runFlood(calls int, due time.Time) {
	d.t.Helper()
	d.forRange("Renew", calls, due)
	if time.Now().After(due) {
		d.t.Log("some calls were scheduled after their time")
	}
	time.Sleep(time.Until(due))
	ctx, stop := context.WithCancel(d.t.Context())
	var requests sync.WaitGroup
	defer requests.Wait()
	defer stop()
	var latencies []time.Duration
	c := d.dial(d.active)
	requests.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			began := time.Now()
			if err := d.transfer(d.t.Context(), c); err != nil {
				d.t.Errorf("a request has failed during the flood: %v", err)
				return
			}
			latencies = append(latencies, time.Since(began))
		}
	})
	d.awaitCount(0, fmt.Sprintf("SELECT count(*) FROM rkcy_scheduled WHERE concern = 'account' AND due_ms < %d",
		due.Add(24*time.Hour).UnixMilli()))
	stop()
	requests.Wait()
	if len(latencies) == 0 {
		d.t.Fatal("no request was answered during the flood")
	}
	slices.Sort(latencies)
	d.t.Logf("measured: %d calls have run in %v; %d requests took a median of %v, and at most %v", calls,
		time.Since(due).Round(time.Second), len(latencies), latencies[len(latencies)/2], latencies[len(latencies)-1])
	d.wantWithin(processContainer, "the flood", footprintOf(d.active))
}

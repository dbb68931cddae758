package faults

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// envPrevious is the environment variable that overrides previousCommit.
const envPrevious = "RKCY_CHAOS_PREVIOUS"

// previousCommit is the Git commit from which the upgrade scenario upgrades. It should be the last
// release, but is HEAD because nothing has been released yet.
const previousCommit = "HEAD"

// previousProgram builds the suite's test binary from the previous commit.
func previousProgram(t *testing.T) string {
	t.Helper()
	commit := previousCommit
	if c := os.Getenv(envPrevious); c != "" {
		commit = c
	}
	//nolint:gosec // the person running the test chooses the commit
	if err := exec.CommandContext(t.Context(), "git", "cat-file", "-e", commit+"^{commit}").Run(); err != nil {
		t.Skipf("the history has no commit %s (%v), so there is no previous program; name one with %s", commit, err, envPrevious)
	}
	dir := t.TempDir()
	run := func(cmd *exec.Cmd) {
		t.Helper()
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", cmd, err, out)
		}
	}
	root, err := exec.CommandContext(t.Context(), "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		t.Fatal(err)
	}
	archive := filepath.Join(dir, "source.tar")
	//nolint:gosec // the person running the test chooses the commit
	export := exec.CommandContext(t.Context(), "git", "archive", "-o", archive, commit)
	export.Dir = strings.TrimSpace(string(root))
	run(export)
	run(exec.CommandContext(t.Context(), "tar", "-x", "-f", archive, "-C", dir)) //nolint:gosec // the test created dir
	program := filepath.Join(dir, "previous.test")
	//nolint:gosec // the test created dir
	build := exec.CommandContext(t.Context(), "go", "test", "-C", "test", "-c", "-o", program, "./faults")
	build.Dir = dir
	run(build)
	return program
}

// upgrade does a rolling upgrade under load (processors first), a rollback (edges first), and
// another upgrade. It then submits a transaction of the next protocol version before the processors
// support it.
func upgrade(t *testing.T) {
	old := previousProgram(t)
	a := shared(t, allActive)
	before := func(s *site) { s.Program = old }
	names := []string{"processor-1", "processor-2", "storage", "edge"}
	roles := map[string]node.Roles{"processor-1": processor, "processor-2": processor, "storage": storer, "edge": edger}
	running := map[string]*process{}
	for _, n := range names {
		running[n] = a.launch(n+"-before", roles[n], before)
	}
	for _, p := range running {
		p.await()
	}
	l := startLoad(t, running["edge"])
	l.succeed(50)
	replace := func(name, suffix string, change ...func(*site)) {
		t.Helper()
		next := a.launch(name+suffix, roles[name], change...).await()
		l.succeed(15) // while both versions are running
		if name == "edge" {
			l.replace(0, next)
			l.succeed(5)
		}
		running[name].stop()
		running[name] = next
		l.succeed(15)
	}
	for _, n := range names {
		replace(n, "-after")
	}
	t.Log("upgraded")
	for i := range names {
		replace(names[len(names)-1-i], "-back", before)
	}
	t.Log("rolled back")
	for _, n := range names {
		replace(n, "-again")
	}
	t.Log("upgraded again")
	l.stop()
	l.nextVersion(a, func() {
		for _, n := range names[:2] {
			next := a.launch(n+"-next", processor, func(s *site) { s.Off = []failpoint.Switch{failpoint.WireCheck} }).await()
			running[n].stop()
			running[n] = next
		}
	})
	l.verify(a, 300, running["edge"])
}

// nextVersion submits a transaction that uses the next protocol version, which the current
// processors must reject and dead-letter. It then calls the upgrade function and redrives the
// transaction.
func (l *load) nextVersion(a *arena, upgrade func()) {
	t := l.t
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	version, err := registry.Current(t.Context(), a.stream(), a.site.platform().Names())
	must(err)
	router := topology.NewRouter(version.GetConfig())
	producer, err := kafka.NewProducer(a.stream())
	must(err)
	defer producer.Close()
	o := l.begin([]step{
		{Concern: left, Key: key(0), Command: commandEnter, Entry: "-1"},
		{Concern: right, Key: key(0), Command: commandEnter, Entry: "1"},
	})
	pending := l.recorder.Begin(clients+1, recorded(o)...)
	id := txn.NewID()
	made, err := txnstate.NewTransaction(id, listOf(o.steps).Step, time.Now(), time.Now().Add(time.Minute))
	must(err)
	made.ReplyTo, made.Wire = &rkcyv1.ReplyTo{}, txnstate.WireVersion+1
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{Txn: made, Attempt: 1, Target: txnstate.Place(left, key(0))}},
	})
	must(err)
	topic, partition, err := router.Route(left, key(0))
	must(err)
	must(producer.Send(t.Context(), topic, partition, []byte(key(0)), value))
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	ops := admin.New(admin.Config{Log: a.stream(), Router: router})
	s, err := (&admin.TransactionService{Platform: ops}).WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: id.String()})
	must(err)
	if s.GetState() != adminv1.TransactionStatus_STATE_ABORTED || s.GetError().GetCode() != errcode.Unimplemented {
		t.Fatalf("a transaction of the next version: %v", s)
	}
	redrive := func() *adminv1.RedriveItem {
		t.Helper()
		done, err := ops.Redrive(ctx, &adminv1.RedriveRequest{Concern: left, Wait: true, Reason: "the upgrade is done"})
		must(err)
		if len(done.GetItems()) != 1 {
			t.Fatalf("%v", done)
		}
		return done.GetItems()[0]
	}
	if early := redrive(); early.GetOutcome() != admin.OutcomeRejected || !strings.Contains(early.GetError(), "needs version") {
		t.Errorf("redriven by a program of this version: %+v", early)
	}
	upgrade()
	failpoint.Disable(failpoint.WireCheck)
	defer failpoint.Reset()
	done := redrive()
	if done.GetState() != adminv1.TransactionStatus_STATE_COMMITTED {
		t.Fatalf("%+v", done)
	}
	pending.End(isolation.OK)
	l.mu.Lock()
	o.outcome, o.ended = isolation.OK, time.Now()
	l.mu.Unlock()
}

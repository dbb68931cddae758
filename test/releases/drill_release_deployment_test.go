package releases

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/guide"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// releasesGuide is the page whose commands the release drills run.
const releasesGuide = "docs/guide/releases.md"

// release is the directory of one version of the project "ledger".
type release string

func (r release) path(name string) string { return filepath.Join(string(r), name) }

// shell runs a command in the project's directory, with its program on the PATH.
func (r release) shell(t *testing.T, env []string, command string) programtest.Result {
	t.Helper()
	// If make has started the test, the project's make would inherit its flags.
	env = append(env, "PATH="+r.path("build")+":"+os.Getenv("PATH"), "GOFLAGS=-mod=mod -ldflags=-s", "MAKELEVEL=", "MAKEFLAGS=")
	return programtest.RunProgram(t, "sh", env, "-c", `cd "$0" && `+command, string(r))
}

// api returns the service that the release offers to clients.
func (r release) api(t *testing.T) protoreflect.ServiceDescriptor {
	t.Helper()
	const name = "ledger/v1/app.proto"
	request, err := compile.Compile(t.Context(), []string{r.path("proto")}, name)
	if err != nil {
		t.Fatal(err)
	}
	files, err := protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: request.GetProtoFile()})
	if err != nil {
		t.Fatal(err)
	}
	file, err := files.FindFileByPath(name)
	if err != nil {
		t.Fatal(err)
	}
	return file.Services().ByName("LedgerService")
}

// releaseFiles has the ledger of docs/guide/releases.md, and its changes.
const releaseFiles = "../../examples/recipes/testdata"

// firstRelease builds the ledger, with the module and the makefile of a new project.
func firstRelease(t *testing.T) release {
	t.Helper()
	r, scaffold := release(t.TempDir()), release(t.TempDir())
	programtest.RunProgram(t, childproc.Build(t, "cmd/rkcy"), nil,
		"new", "ledger", "--dir", string(scaffold), "--replace", "../..").Want(t, 0)
	if err := os.CopyFS(string(r), os.DirFS(filepath.Join(releaseFiles, "ledger"))); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"go.mod", "go.sum", "GNUmakefile"} {
		if err := os.Rename(scaffold.path(name), r.path(name)); err != nil {
			t.Fatal(err)
		}
	}
	r.shell(t, nil, "make generate build").Want(t, 0)
	if t.Failed() {
		t.FailNow()
	}
	return r
}

// edited returns a copy of the release with the changes of files in releaseFiles, in which a line "=== PATH"
// precedes the diff of each file.
func (r release) edited(t *testing.T, names ...string) release {
	t.Helper()
	next := release(t.TempDir())
	if err := os.CopyFS(string(next), os.DirFS(string(r))); err != nil {
		t.Fatal(err)
	}
	var diffs []byte
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(releaseFiles, "releases", name+".diff"))
		if err != nil {
			t.Fatal(err)
		}
		diffs = append(diffs, text...)
	}
	for _, diff := range strings.Split(string(diffs), "=== ")[1:] {
		lines := strings.Split(strings.TrimSuffix(diff, "\n"), "\n")
		before, err := os.ReadFile(next.path(lines[0]))
		if err != nil {
			t.Fatal(err)
		}
		after, err := guide.Patched(string(before), lines[1:])
		if err != nil {
			t.Fatalf("%s: %s: %v", names, lines[0], err)
		}
		if err := os.WriteFile(next.path(lines[0]), []byte(after), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return next
}

// consoles returns the console blocks of the guide by section.
func consoles(t *testing.T) map[string][]guide.Fence {
	t.Helper()
	blocks := map[string][]guide.Fence{}
	for _, f := range guide.Fences(t, releasesGuide) {
		if f.Language == "console" {
			blocks[f.Section] = append(blocks[f.Section], f)
		}
	}
	return blocks
}

// The sections of the guide that apply to every change.
const (
	prepareSection  = "Prepare a release"
	checkSection    = "Check it"
	upgradeSection  = "Upgrade"
	rollBackSection = "Roll back"
)

// deployment is two processes of the application under load, which move between a previous and a next release.
type deployment struct {
	*programtest.Platform
	t              *testing.T
	books          *books
	stopLoad       func()
	active         string // the setting active_processors
	processes      [2]*programtest.Process
	previous, next release
	running        release // of the process that was started last
	// recipe holds the console blocks of the drill's own section of the guide that have not been run yet.
	recipe []guide.Fence
}

// newDeployment deploys the first release, prepares the next one with the diffs, and starts the load.
func newDeployment(t *testing.T, first release, active string, diffs []string) *deployment {
	t.Helper()
	first = first.edited(t) // a copy, because the drill leaves a backup in it
	d := &deployment{Platform: programtest.NewBareServers(t), t: t, active: active, next: first}
	api := first.api(t)
	d.books = &books{t: t, oncall: d.Oncall, first: api, transfers: api, accounts: map[string]accountRow{}, fees: map[string]int64{}}
	d.DSN = devpostgres.Test(t).NewDatabase(t)
	d.run(first, "ledger platform update && ledger db migrate").Want(t, 0)
	d.prepare(diffs...)
	d.startAll(first)
	for teller := range tellers {
		d.open(newAccount(payerOf(teller)), newAccount(payeeOf(teller)))
	}
	d.stopLoad = d.books.start(d.DSN)
	d.books.awaitRounds()
	return d
}

func (d *deployment) env() []string {
	return append(d.Env(), "RKCY_NAME="+d.Name, "RKCY_ACTIVE_PROCESSORS="+d.active, "RKCY_WITHOUT_PARTITION_KEY=[all]")
}

// run runs a shell command with the program of a release.
func (d *deployment) run(r release, command string) programtest.Result {
	d.t.Helper()
	return r.shell(d.t, d.env(), command)
}

// console runs blocks of the guide with the program of a release.
func (d *deployment) console(r release, blocks ...guide.Fence) {
	d.t.Helper()
	for _, block := range blocks {
		guide.Console(d.t, block, map[string]string{}, func(command string) (string, int) {
			got := d.run(r, "exec 2>&1; "+command)
			d.t.Logf("%s $ %s\n%s", time.Now().Format(time.StampMilli), command, got.Stdout)
			return got.Stdout, got.Code
		})
	}
}

// followSection runs a section of the guide, and ends the test if anything has failed.
func (d *deployment) followSection(r release, section string) {
	d.t.Helper()
	d.console(r, consoles(d.t)[section]...)
	d.books.awaitRounds()
}

// nextBlock removes the first block from d.recipe.
func (d *deployment) nextBlock() guide.Fence {
	d.t.Helper()
	if len(d.recipe) == 0 {
		d.t.Fatal("the guide has too few console blocks for this drill")
	}
	block := d.recipe[0]
	d.recipe = d.recipe[1:]
	return block
}

// followRecipe runs the next block of the drill's own section with the next release.
func (d *deployment) followRecipe() {
	d.t.Helper()
	d.console(d.next, d.nextBlock())
	d.books.awaitRounds()
}

// prepare makes the next release the previous one, and builds a new one from it.
func (d *deployment) prepare(diffs ...string) {
	d.t.Helper()
	d.previous, d.next = d.next, d.next.edited(d.t, diffs...)
	d.console(d.next, consoles(d.t)[prepareSection]...)
	if d.t.Failed() {
		d.t.FailNow()
	}
}

// start starts process i, and tells the clients its address.
func (d *deployment) start(i int, r release) {
	d.t.Helper()
	d.t.Logf("%s start process %d of %s", time.Now().Format(time.StampMilli), i, filepath.Base(string(r)))
	d.File, d.running = r.path("platform.yaml"), r
	d.processes[i] = d.LaunchProgram(r.path("build/ledger"), d.env()).AwaitReady()
	var edges []string
	for _, p := range d.processes {
		if p != nil {
			edges = append(edges, p.Addresses.GRPC)
		}
	}
	d.books.hold(func() { d.books.edges = edges })
}

func (d *deployment) startAll(r release) {
	d.t.Helper()
	for i := range d.processes {
		d.start(i, r)
	}
}

// replace replaces process i, and checks that requests succeed without it and with its successor.
func (d *deployment) replace(i int, r release) {
	d.t.Helper()
	d.processes[i].Stop()
	d.books.awaitRounds()
	d.start(i, r)
	d.books.awaitRounds()
}

// rollOut deploys the next release. A process of the previous one restarts during the rollout.
func (d *deployment) rollOut() {
	d.t.Helper()
	d.followSection(d.next, upgradeSection)
	d.replace(0, d.next)
	d.replace(1, d.previous)
	d.replace(1, d.next)
}

// upgrade is like rollOut, but checks the release before, and the data afterwards.
func (d *deployment) upgrade() {
	d.t.Helper()
	d.followSection(d.next, checkSection)
	d.rollOut()
	d.check()
}

// revert replaces the processes with those of the previous release.
func (d *deployment) revert() {
	d.t.Helper()
	d.replace(1, d.previous)
	d.replace(0, d.previous)
}

// rollBack deploys the previous release, and checks the data.
func (d *deployment) rollBack() {
	d.t.Helper()
	d.revert()
	d.followSection(d.previous, rollBackSection)
	d.check()
}

// rollBackWithBacklog is like rollBack, but leaves the changes that write makes, and those of the rollout, to the
// storage workers of the previous release.
func (d *deployment) rollBackWithBacklog(write func()) {
	d.t.Helper()
	d.run(d.next, "ledger platform pause --target main --reason drill").Want(d.t, 0)
	write()
	d.revert()
	d.run(d.previous, "ledger platform resume --target main --reason drill").Want(d.t, 0)
	d.followSection(d.previous, rollBackSection)
	d.check()
}

func (d *deployment) newClient() *client.Client {
	d.t.Helper()
	c, err := client.New(client.Config{Addrs: d.books.edges})
	if err != nil {
		d.t.Fatal(err)
	}
	return c
}

// call calls a method of the running release, and requires success.
func (d *deployment) call(method string, in, out any) {
	d.t.Helper()
	c := d.newClient()
	defer c.Close()
	if err := invoke(d.t.Context(), c, d.running.api(d.t), method, in, out); err != nil {
		d.t.Fatal(err)
	}
}

// open creates accounts.
func (d *deployment) open(accounts ...accountRow) {
	d.t.Helper()
	c := d.newClient()
	defer c.Close()
	for batch := range slices.Chunk(accounts, 500) {
		if err := d.books.open(d.t.Context(), c, batch...); err != nil {
			d.t.Fatal(err)
		}
	}
}

// awaitValue waits until a query returns want.
func (d *deployment) awaitValue(want, sql string) {
	d.t.Helper()
	testkit.Eventually(d.t, sql, func() error {
		got, err := programtest.Value[string](d.Platform, "SELECT coalesce(("+sql+")::text, 'NULL')")
		if err == nil && got != want {
			err = fmt.Errorf("got %s, want %s", got, want)
		}
		return err
	})
}

// awaitOutput waits until a command of the running release has the exit code, and prints text.
func (d *deployment) awaitOutput(command string, code int, text string) {
	d.t.Helper()
	testkit.Eventually(d.t, command, func() error {
		if r := d.run(d.running, command); r.Code != code || !strings.Contains(r.Stdout, text) {
			return fmt.Errorf("exit code %d, want %d and %q:\n%s%s", r.Code, code, text, r.Stdout, r.Stderr)
		}
		return nil
	})
}

// check requires that the tables and reads show exactly the ledger.
func (d *deployment) check() {
	d.t.Helper()
	c := d.newClient()
	defer c.Close()
	d.books.hold(func() {
		testkit.Eventually(d.t, "the tables match the ledger", func() error { return d.books.compare(d.Platform) })
		for teller := range tellers {
			for _, id := range []string{payerOf(teller), payeeOf(teller), fmt.Sprintf("new%d-00000", teller)} {
				var got accountRow
				err := invoke(d.t.Context(), c, d.books.first, "ReadAccount", object{"id": id}, &got)
				if want := d.books.accounts[id]; err != nil || got != want {
					d.t.Fatalf("a read returned %v, want %v (%v)", got, want, err)
				}
			}
		}
	})
}

// wantNoPage requires that the shipped alert rules have paged nobody, and are not about to.
func (d *deployment) wantNoPage() {
	d.t.Helper()
	d.Oncall.AwaitQuiet()
	if paged := d.Oncall.Paged(); len(paged) > 0 {
		d.t.Errorf("the release has paged: %v", paged)
	}
}

// finish stops the load, and checks the data and the platform.
func (d *deployment) finish() {
	d.t.Helper()
	d.books.awaitRounds()
	d.stopLoad()
	d.check()
	d.awaitOutput("ledger status", 0, "")
	d.run(d.running, "ledger db verify").Want(d.t, 0)
	d.run(d.running, "ledger dead-letters list").Want(d.t, 0, "no dead letters")
	var transfers int64
	for teller := range tellers {
		transfers += d.books.rounds[teller].Load()
	}
	d.t.Logf("measured: %s: %d transfers, %d accounts", d.t.Name(), transfers, len(d.books.accounts))
}

// restoreBackup replaces the database with the backup that the previous release has taken after the rollback, and
// starts the next release on it. The load must be stopped.
func (d *deployment) restoreBackup() {
	d.t.Helper()
	for _, p := range d.processes {
		p.Stop()
	}
	d.LoseDatabase()
	d.run(d.next, "ledger db restore "+d.previous.path("backup")).Want(d.t, 0)
	d.startAll(d.next)
	d.check()
}

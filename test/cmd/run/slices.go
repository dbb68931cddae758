package main

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

const module = "github.com/rocketcycle/rocketcycle/"

// slice is a named subset of the tests that can run independently.
type slice struct {
	name, what string
	calls      []call
}

// call is one invocation of go test or make.
type call struct {
	targets []string // make targets; empty for go test
	// The field "packages" lists the package patterns to test, relative to the repository root and
	// in the order in which they start. The field "but" lists patterns to exclude. Either all or
	// none of the packages must be in the test/ module.
	packages, but []string
	// env and flags are passed to go test, and are also included in the command that reruns a
	// failed test. choice holds the -run and -skip flags, which that command omits.
	env, flags, choice []string
	// If brokers is not zero, the tests run on an Apache Kafka cluster of that size, 1 or 3, instead of the embedded
	// broker. The calls of a slice share the cluster, so they must agree on its size.
	brokers int
	// If alone is true, all calls of the slice run one at a time. Otherwise, tests that compile
	// programs and start brokers would not get enough CPU time.
	alone bool
	// If serial is true, the packages run one at a time. Each has enough parallel tests to keep the machine busy, and the
	// time limits of some do not stretch.
	serial bool
	// If keep is true, the test binaries stay in build/test, and are relinked only when they change.
	// Otherwise, the go command relinks them on every run, which takes a fifth of the CPU time of "make test".
	keep bool
	// versions, if not zero, gives the call servers of these versions instead of the default ones.
	versions versions
}

// push, remainder and check together test every package with small workloads (-short). Long calls come first
// and short ones last, to keep the cores busy until the end. A call tests one package at a time on
// two cores, so each package that takes long has its own. The first calls include some that start
// no platform, because even an idle platform uses CPU time.
//
// push is "make test". It has the unit tests of the code that every transaction passes, the simulation, and a trade
// through real processes. Each binary that contains librdkafka takes three seconds to link, so add one only with reason.
var push = slice{"push", "core, storage and edge, the simulation, and a trade", once(
	short("internal/storage/writer"),
	short("internal/storage/pg").skip(serverTests),
	short("internal/core/engine/...").skip(variantTests),
	short("internal/edge/gateway", "pkg/edge/..."),
	short("internal/processor"),
	short("internal/cli").only(tradeTests),
	short("internal/edge/..."),
	short("internal/storage/..."),
	short("internal/core/...", "internal/txnclient/..."),
	short("internal/base/...", "internal/limit", "pkg/txn/...", "pkg/concern/..."),
)}

// remainder is the first part of "make check". It has the other tests that need no other program than PostgreSQL.
var remainder = slice{"remainder", "the quick tests of the other packages", slices.Concat(
	[]call{short("internal/cli").skip(processTests + "|" + tradeTests)},
	after(push,
		short(nodeSuites...).skip(browserTests+"|"+procedureTests),
		short("internal/control/..."),
		short("examples/rpg/..."),
		short("pkg/platform/...", "pkg/storage/..."),
		short("examples/shop/...", "examples/exchange/...", "examples/tickets/..."),
		short("internal/kafka/...", "internal/ops/admin"),
		short("test/guide").skip(consoleTests),
		short("internal/tool/scaffold").skip(projectTests),
		short("internal/tool/codegen").skip(frontEndTests),
		short("internal/tool/...").without(testTools...),
		short("test/...").without(programSuites...).without(checkedSuites...).without(testTools...),
		short("internal/...").without(testTools...),
		short("..."),
	),
)}

// quick is push and remainder as one slice, for "make gate". The cores then do not idle at the end of the first.
// It starts with the longest calls of both.
var quick = slice{"quick", "the quick tests", slices.Concat(
	remainder.calls[:2], push.calls[:3], remainder.calls[2:6], push.calls[3:], remainder.calls[6:],
)}

// check is the second part of "make check". It has the tests that push and remainder
// leave out, and repeats some of the others with the race detector or on Apache Kafka.
var check = slice{"check", "programs, upgrades, browsers, long procedures, random workloads, the race detector and Apache Kafka", []call{
	short("test/upgrade").uncached(),
	short(programSuites...),
	short(nodeSuites...).only(procedureTests),
	short(checkedSuites...).without("test/upgrade"),
	shortRace("internal/processor"),
	short("internal/core/engine").only(variantTests),
	short("internal/storage/pg").only(serverTests),
	short("internal/cli").only(processTests),
	short(nodeSuites...).only(browserTests),
	short("test/guide").only(consoleTests),
	short("internal/tool/scaffold").only(projectTests),
	short("internal/tool/codegen").only(frontEndTests),
	short("test/cmd/..."),
	short("test/internal/..."),
	short("internal/testkit/...", "internal/tool/protogen"),
	short("internal/kafka").onKafka(),
	short("test/examples").only("^TestServersCommandLine$").onKafka(),
	// These packages have goroutines, and their tests need no servers, so they are fast even with the race detector.
	shortRace("pkg/edge/client", "internal/edge/gateway/...", "internal/edge/cluster", "internal/edge/push", "internal/edge/tunnel",
		"internal/txnclient/txnsubmit", "internal/limit").without("internal/edge/gateway"),
}}

// nodeSuites lists the packages whose nodes run in the process of the test, where the race detector sees them.
var nodeSuites = []string{"test/cluster", "test/indexes", "test/transactions", "test/edge", "test/operations"}

// programSuites lists the packages that build programs, and run and kill them. Remainder leaves them to check.
var programSuites = []string{"test/examples", "test/recovery", "test/releases"}

// checkedSuites lists the other packages that remainder leaves to check. They run other programs, or random
// workloads on live platforms.
var checkedSuites = []string{"test/isolation", "test/differential", "test/faults", "test/access", "test/openapiclient", "test/upgrade"}

// testTools lists the packages that only support tests and builds. Remainder leaves them to check too, because a change to
// the product seldom breaks them, and most of them take longer to link than to test.
var testTools = []string{"test/cmd/...", "test/internal/...", "internal/testkit/...", "internal/tool/protogen"}

// The tests of other packages that push and remainder leave to check.
const (
	browserTests = "^TestBrowser" // they run Chromium
	projectTests = "^TestNew$"    // it builds a new project

	// consoleTests build and run the examples, or a new project.
	consoleTests = "^Test(Console|ConsoleWithLogRouting|Shop|Exchange|ReadmeCommands|TwoPlatforms|AccountPages)$"
	// frontEndTests install Vite, and build a project with it.
	frontEndTests = "^TestFrontEndBuilds$"
	// variantTests are the simulations with other workloads and faults than those of TestSimulation.
	variantTests = "^TestSimulation."
	// procedureTests, in nodeSuites, take a platform through a long procedure, or run a random workload on it.
	procedureTests = "Repartition|Retired|Recovery|Redrive|^Test(Resolve|Maintenance|Source|Random|TargetOutage|Journals|DroppedIndex)" +
		"|Rebuild|^Test(FlowControl|RepairReaches|BuildCanBe|VerifyCompares)"
	// serverTests, in internal/storage/pg, start servers of their own, run pg_dump, or fill large tables.
	serverTests = "Pooler|TLS|DatabaseUnavailable|LargeTable|^Test(Dump|LoadAfterRestart|LoadWithSlowConnect|BlackHole|" +
		"ShortDeadline|StandbyIsSkipped|PasswordFromEnvironment|FilesAreReadAgain|ListNeedsIndex|ConformanceWithGuards)"
	// processTests, in internal/cli, start processes, or take a platform through a long procedure.
	processTests = "Embedded|Repartition|^Test(Runner|ChildrenExit|EdgeCluster|EdgeListWatch|Eject|Replace|Update)"
)

// tradeTests, in internal/cli, run each role in a process of its own.
const tradeTests = "^TestRolesRunAsSeparateProcesses$"

// once makes each call leave out the packages that an earlier call tests.
func once(calls ...call) []call {
	var taken []string
	for i, c := range calls {
		calls[i] = c.without(taken...)
		taken = append(taken, c.packages...)
	}
	return calls
}

// after is like once, and also leaves out the packages of an earlier slice.
func after(earlier slice, calls ...call) []call {
	return once(slices.Concat(earlier.calls, calls)...)[len(earlier.calls):]
}

func short(packages ...string) call {
	return call{packages: packages, flags: []string{"-short"}, env: lessGC, keep: true}
}

func shortRace(packages ...string) call {
	return call{packages: packages, flags: []string{"-race", "-short"}, env: lessGC, keep: true}
}

// without returns c without the packages that match the patterns.
func (c call) without(patterns ...string) call {
	c.but = slices.Concat(c.but, patterns)
	return c
}

// only returns c with just the tests that match a regular expression.
func (c call) only(tests string) call {
	c.choice = slices.Concat(c.choice, []string{"-run", tests})
	return c
}

// skip returns c without the tests that match a regular expression.
func (c call) skip(tests string) call {
	c.choice = slices.Concat(c.choice, []string{"-skip", tests})
	return c
}

// uncached returns c without the cache of test results. The go command would not notice a change to a program that the
// tests build, or to a file of another module.
func (c call) uncached() call {
	c.flags = slices.Concat(c.flags, []string{"-count=1"})
	return c
}

// serially returns c with one package running at a time.
func (c call) serially() call {
	c.serial = true
	return c
}

// onKafka returns c on one Apache Kafka broker.
func (c call) onKafka() call {
	c.brokers = 1
	return c
}

// lessGC makes the garbage collector run less often, which speeds up the linker and the tests at
// the cost of memory.
var lessGC = []string{"GOGC=400"}

// scenarios is the part of "make gate" that follows push and check. It has one short run of each kind of long test.
var scenarios = slice{"scenarios", "1,000 simulated seeds; faults, an upgrade, a restore and a rollback on three brokers", []call{
	simulation("^TestSimulation$", 1000),
	{
		packages: []string{"test/faults"}, env: []string{"RKCY_CHAOS=all"}, flags: []string{"-duration=0"},
		choice: []string{"-run", subtests("leaders", "kill", "zombie", "sagas", "live-queries", "upgrade")}, brokers: 3, alone: true,
	},
	{packages: []string{"test/recovery"}, choice: []string{"-run", "^TestDrillPrimaryLost$"}, brokers: 3},
	{packages: []string{"test/releases"}, choice: []string{"-run", "^TestDrillRelease$/^field$"}, brokers: 3},
}}

// sequential lists the packages of the main module that the full suite tests without the race detector. Their code
// starts no goroutines and shares no state between them, or else runs under the detector in other packages' tests.
var sequential = []string{
	"internal/core/engine/...", "internal/core/datamodel", "internal/core/logrecord/...", "internal/core/saga",
	"internal/tool/codegen/...", "internal/tool/importer", "internal/tool/protogen",
	"internal/tool/reference", "internal/tool/scaffold",
	"internal/storage/pg/...", "internal/core/pgtype", "pkg/concern/...", "pkg/storage", "pkg/rkcyimpl/column",
	"examples/...",
}

// brokerClients lists the packages that depend most on a broker's behavior. The full suite tests them on Apache Kafka,
// and the gate tests them on the embedded broker.
var brokerClients = []string{
	"internal/kafka/...", "internal/processor", "internal/storage/writer", "internal/storage/recovery",
	"internal/storage/verify", "examples/rpg/sim",
}

// The tests that the full suite runs apart from the rest of their package.
const (
	edgeFailureTests = "^TestOutcomesSurviveEdgeFailures$" // in internal/cli
	workloadTests    = "^TestWorkload$"                    // in test/isolation
	chaosTests       = "^TestChaos$"                       // in test/faults
	publishingTests  = "^TestPublish(Rkcy|Client)$"        // in internal/tool/scaffold
	drills           = "^TestDrill"                        // in programSuites
	releases         = "^TestDrill(Release|Job)"           // the drills that change a running application
	// These tests, in internal/kafka and test/transactions, skip their assertions on Apache Kafka.
	embeddedTests = "^Test(MemberOutwaitsTheRebalanceTimeout|SourceStallsAtUndecodableBatch)$"
	// These simulations run many more seeds than the others, which have the default number.
	longSimulations = "^TestSimulation(Repartition|Replays|Programs|LogRouting|MixedRouting|Retries)?$"
)

// all is the full suite. It runs each test once and without -short: with the race detector if its code has goroutines of
// its own, and on Apache Kafka if it depends on a broker's behavior. Only the slices oldest and newest repeat tests, on
// other versions of the servers.
var all = []slice{
	{"packages", "the packages that need no race detector, the guides and the browser tests", []call{
		plain(sequential...).without(brokerClients...).skip(longSimulations + "|" + publishingTests),
		plain("test/...").without(nodeSuites...).without(programSuites...).without("test/isolation", "test/upgrade").skip(chaosTests),
		plain("test/operations", "test/transactions").only(browserTests + "|" + embeddedTests).serially(),
		plain("internal/kafka").only(embeddedTests),
	}},
	{"race", "the packages that have goroutines, with the race detector", []call{
		raced("...").without(sequential...).without(brokerClients...).skip(edgeFailureTests),
	}},
	{"kafka-core", "the clients of the brokers, on Apache Kafka with the race detector", []call{
		raced(brokerClients...).skip(embeddedTests).onKafka(),
		raced("test/isolation").skip(workloadTests).onKafka(),
		raced("internal/cli").only(edgeFailureTests).onKafka(),
	}},
	{"kafka-nodes", "platforms that run in the process of the test, on Apache Kafka with the race detector", []call{
		raced(nodeSuites...).skip(browserTests + "|" + embeddedTests).onKafka().serially(),
	}},
	{"kafka-programs", "the example programs, on Apache Kafka", []call{plain(programSuites...).skip(drills).onKafka().serially()}},
	{"oldest", "the tests that depend on the servers, on their oldest supported versions",
		slices.Concat(oldest.kafkaCalls(), oldest.postgresCalls(), oldest.backups())},
	// The other slices already run on the newest Apache Kafka.
	{"newest", "the tests that depend on PostgreSQL, on its newest supported version",
		slices.Concat(newest.postgresCalls(), newestDump.backups())},
	{"simulation", "10,000 seeds of the simulation, and 2,000 of its variants", []call{
		simulation("^TestSimulation$", 10_000),
		simulation(longSimulations, 2000).skip("^TestSimulation$"),
	}},
	{"isolation", "a minute of the isolation checker with each routing, on processors that move and die", []call{{
		packages: []string{"test/isolation"}, choice: []string{"-run", workloadTests}, flags: []string{"-duration=60s"}, brokers: 1,
	}}},
	{"faults-leaders", "partition leaders move while processes are replaced, with 3 seeds", faults("all", leaders, "-seeds=3")},
	{"faults-processes", "processes are killed and frozen", faults("all", processes)},
	{"faults-members", "processes join, leave and are upgraded, and clocks jump", faults("all", members)},
	{"faults-functions", "sagas move money through outages, and functions change in a rolling upgrade", faults("all", functions)},
	{"faults-brokers", "brokers fail", faults("all", brokers)},
	{"faults-machines", "one broker or host of a deployment with default settings is lost", faults("all", machines)},
	{"faults-networks", "networks fail, and records arrive late or twice", faults("all", networks)},
	{"faults-unguarded", "the suite finds errors when a mechanism is disabled", faults("all", unguarded)},
	{"faults-alerts", "status and the alerts report lasting outages, and ignore hostile clients", faults("embedded", alerts)},
	{"faults-attacks", "one end user, and then 50, attack every method of the examples", faults("embedded", attacks)},
	{"faults-load", "databases fail, memory and disks are full, input is bad", []call{
		chaos("all").only(chaosTests).skip(
			subtests(leaders, processes, members, functions, brokers, machines, networks, unguarded, alerts, attacks)),
	}},
	{"drill", "disasters and operator mistakes, with their remedies",
		[]call{plain("test/recovery", "test/releases").only(drills).skip(releases).serially()}},
	{"releases", "upgrades and rollbacks under load, and a job over a million instances", []call{plain("test/releases").only(releases)}},
	{"upgrade", "the data and the programs of earlier releases, on Apache Kafka", []call{plain("test/upgrade").uncached().onKafka()}},
	{"publishing", "a rehearsal of a release, with a local module proxy and a local npm registry",
		[]call{plain("internal/tool/scaffold").only(publishingTests)}},
	{"deployment", "vulnerabilities in dependencies, images, manifests and units",
		[]call{{targets: []string{"vuln", "check-deployment"}}}},
	{"compose", "the compose stack, in containers", []call{{targets: []string{"check-compose"}}}},
}

func plain(packages ...string) call { return call{packages: packages, env: lessGC} }

func raced(packages ...string) call { return call{packages: packages, flags: []string{"-race"}} }

// simulation returns a call of the engine's simulations. They allocate quickly but keep little, so rare garbage
// collections save a quarter of their time.
func simulation(tests string, seeds int) call {
	return call{
		packages: []string{"internal/core/engine"}, env: []string{"GOGC=1600"}, flags: []string{fmt.Sprint("-sim.seeds=", seeds)},
	}.only(tests)
}

// Groups of fault scenarios. Each is a regular expression that matches subtest names of TestChaos in test/faults.
const (
	leaders   = "leaders|implicit-ack"
	processes = "kill|log-routing|failpoints|zombie|shop|shop-webhook"
	members   = "standbys|tunnel-reset|frozen-owner|starved|sale|growth|storm|storm-standbys|clocks|upgrade"
	functions = "sagas|live-queries|function-upgrade|unversioned-upgrade"
	brokers   = "brokers|zones|broker-disk-full"
	machines  = "broker-loss|host-loss"
	networks  = "late-append|networks|duplicates"
	unguarded = "unguarded|live-unguarded"
	alerts    = "outages|cut-off|hostile"
	attacks   = "attacks"
)

// subtests returns the expression that matches the named fault scenarios.
func subtests(names ...string) string { return chaosTests + "/^(" + strings.Join(names, "|") + ")$" }

// chaos returns a call of fault scenarios. The mode is "all" for three Apache Kafka brokers, or "embedded".
func chaos(mode string, flags ...string) call {
	return call{packages: []string{"test/faults"}, env: []string{"RKCY_CHAOS=" + mode}, flags: append([]string{"-duration=6s"}, flags...)}
}

// faults returns the calls of a slice that runs a group of scenarios.
func faults(mode, group string, flags ...string) []call {
	return []call{chaos(mode, flags...).only(subtests(group))}
}

// title describes the call in progress output.
func (c call) title() string {
	words := slices.Concat(c.targets, c.packages, c.flags, c.choice)
	if c.brokers > 0 {
		words = append(words, "on Apache Kafka")
	}
	return strings.Join(words, " ")
}

// choose returns the named slices. "all" selects the full suite, and an empty list selects push.
func choose(names []string) (chosen []slice, err error) {
	if len(names) == 0 {
		return []slice{push}, nil
	}
	for _, name := range names {
		i := slices.IndexFunc(all, func(s slice) bool { return s.name == name })
		switch {
		case name == "all":
			chosen = append(chosen, all...)
		case name == check.name:
			chosen = append(chosen, remainder, check)
		case name == "gate":
			chosen = append(chosen, quick, check, scenarios)
		case name == scenarios.name:
			chosen = append(chosen, scenarios)
		case i >= 0:
			chosen = append(chosen, all[i])
		default:
			return nil, fmt.Errorf("unknown slice %q; \"list\" shows the names", name)
		}
	}
	return chosen, nil
}

// routine reports whether s belongs to "make test" or "make check", rather than to the full suite.
func (s slice) routine() bool { return s.light() || s.name == check.name }

// light reports whether the tests of s start few other programs, and mostly wait.
func (s slice) light() bool {
	return s.name == push.name || s.name == remainder.name || s.name == quick.name
}

// width returns how many calls run concurrently, and how many packages each call tests
// concurrently. Tests spend most of their time waiting, so the product of the two may exceed the
// number of cores. It is still limited, because even an idle platform uses 5 to 10% of a core: the
// more platforms wait for a core, the more CPU time the same tests take.
func (s slice) width() (calls, packages int) {
	if s.light() { // three calls leave the cores idle a third of the time
		return 6, max(runtime.GOMAXPROCS(0)/2, 1)
	}
	if s.routine() {
		return 3, max(runtime.GOMAXPROCS(0)/2, 1)
	}
	if slices.ContainsFunc(s.calls, func(c call) bool { return c.alone }) {
		return 1, 3
	}
	return 2, 3
}

// command returns the call's command line. The packages argument lists all packages that have
// tests, and width is the value for go test's -p flag. The command strips the binaries, which
// go test would not do with -o, and skips vet, which lint already runs.
func (c call) command(packages []string, width int) []string {
	if len(c.targets) > 0 {
		return append([]string{"make", "-s"}, c.targets...)
	}
	if c.serial {
		width = 1
	}
	args := []string{goTool(), "test", "-C=" + c.dir(), fmt.Sprint("-p=", width), "-parallel=4", "-timeout=60m", "-vet=off", linkFlags()}
	var tested []string
	for _, pattern := range c.packages {
		for _, name := range packages {
			if matches(name, []string{pattern}) && !matches(name, c.but) && !slices.Contains(tested, module+name) {
				tested = append(tested, module+name)
			}
		}
	}
	if c.keep {
		args = append(args, "-o="+c.binaryDir()+"/")
	}
	return slices.Concat(args, tested, c.flags, c.choice) // the packages must precede any flags of the test binary
}

// linkFlags strips the binaries, and selects the linker gold if it is installed, which is faster than the default one.
func linkFlags() string {
	if _, err := exec.LookPath("ld.gold"); err == nil {
		return "-ldflags=-s -extldflags=-fuse-ld=gold"
	}
	return "-ldflags=-s"
}

// binaryDir returns the directory for the call's test binaries, relative to c.dir().
func (c call) binaryDir() string {
	dir := path.Join("build/test/packages", strings.ReplaceAll(c.packages[0], "...", "all"))
	if slices.Contains(c.flags, "-race") {
		dir += "-race"
	}
	if c.dir() != "." {
		return path.Join("..", dir)
	}
	return dir
}

// dir returns the directory of the module that contains the call's packages.
func (c call) dir() string {
	if strings.HasPrefix(c.packages[0], "test/") {
		return "test"
	}
	return "."
}

// matches reports whether a package matches one of the patterns. As in the go command, the pattern
// "..." does not match packages of the separate test/ module.
func matches(name string, patterns []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		root, tree := strings.CutSuffix(pattern, "...")
		if root == "" && strings.HasPrefix(name, "test/") {
			return false
		}
		return name == strings.TrimSuffix(root, "/") || tree && strings.HasPrefix(name, root)
	})
}

// packages returns all packages that have tests, relative to the repository root.
func packages() (names []string, err error) {
	for _, dir := range []string{".", "test"} {
		out, err := exec.Command(goTool(), "list", "-C="+dir,
			"-f", "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}", "./...").Output()
		if err != nil {
			return nil, fmt.Errorf("go list in %s: %w", dir, err)
		}
		for _, name := range strings.Fields(string(out)) {
			names = append(names, strings.TrimPrefix(name, module))
		}
	}
	return names, nil
}

// seedFlag matches the seed that a randomized test prints.
var seedFlag = regexp.MustCompile(`-(sim\.)?seed=\d+`)

// again returns the commands that rerun only the failed tests of a package.
func (c call) again(name string, failed []string, seed string) (commands []string) {
	words := slices.Clone(c.env)
	onKafka := fmt.Sprintf("go run -C test ./cmd/kafka run --brokers %d --", c.brokers)
	name, inTestModule := strings.CutPrefix(name, "test/")
	switch {
	case c.brokers > 0 && inTestModule:
		words = append(words, onKafka, "go test")
	case c.brokers > 0:
		words = append(words, onKafka, "go test -C ..")
	case inTestModule:
		words = append(words, "go test -C test")
	default:
		words = append(words, "go test")
	}
	words = append(append(words, "-count=1", "./"+name), c.flags...)
	if seed != "" {
		words = append(words, seed)
	}
	for i, test := range failed {
		// If a subtest failed, rerun it instead of its parent.
		if slices.ContainsFunc(failed[i+1:], func(other string) bool { return strings.HasPrefix(other, test+"/") }) {
			continue
		}
		parts := strings.Split(test, "/")
		for i := range parts {
			parts[i] = "^" + strings.ReplaceAll(regexp.QuoteMeta(parts[i]), "'", ".") + "$"
		}
		commands = append(commands, strings.Join(words, " ")+" -run '"+strings.Join(parts, "/")+"'")
	}
	if len(commands) == 0 { // the package did not compile, or its test binary crashed
		commands = []string{strings.Join(words, " ")}
	}
	return commands
}

func goTool() string {
	if tool := os.Getenv("GO"); tool != "" {
		return tool
	}
	return "go"
}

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
	// If kafka is true, the tests run on Apache Kafka instead of the embedded broker.
	kafka bool
	// If alone is true, all calls of the slice run one at a time. Otherwise, tests that compile
	// programs and start brokers would not get enough CPU time.
	alone bool
	// If keep is true, the test binaries stay in build/test, and are relinked only when they change.
	// Otherwise, the go command relinks them on every run, which takes a fifth of the CPU time of "make test".
	keep bool
	// versions, if not zero, gives the call servers of these versions instead of the default ones.
	versions versions
}

// platformPackages lists the packages that the test slice named "race-platform" runs with the race detector.
var platformPackages = []string{
	"pkg/platform/...", "internal/control/registry", "internal/control/rollout", "internal/node", "internal/cli/...",
	"internal/admin", "internal/control/configset", "internal/portal/...",
}

// push and check together test every package with small workloads (-short). Long calls come first
// and short ones last, to keep the cores busy until the end. A call tests one package at a time on
// two cores, so each package that takes long has its own. The first calls include some that start
// no platform, because even an idle platform uses CPU time.
//
// push is "make test". It has the tests that need no other program than PostgreSQL and its tools.
var push = slice{"push", "the quick tests", once(
	short("test/platform").skip(browserTests),
	short("internal/storage/pg"),
	short("internal/cli"),
	short("internal/storage/..."),
	short("internal/engine/..."),
	short("internal/control/..."),
	short("examples/rpg/..."),
	short("pkg/platform/...", "pkg/storage/..."),
	short("pkg/edge/..."),
	short("internal/processor", "internal/kafka/...", "internal/admin"),
	short("examples/shop/...", "examples/exchange/..."),
	short("test/guide").skip(consoleTests),
	short("internal/tool/scaffold").skip(projectTests),
	short("internal/tool/...", "internal/dev/...", "internal/testkit/..."),
	short("internal/edge/...", "internal/flows/...", "internal/txnlog/..."),
	short("test/...").without(checkedSuites...),
	short("internal/..."),
	short("..."),
)}

// check is "make check", apart from lint, generated code and TypeScript. It has the tests that push
// leaves out, and repeats some of the others with the race detector or on Apache Kafka.
var check = slice{"check", "programs, browsers, random workloads, the race detector and Apache Kafka", []call{
	short("test/integration"),
	short(checkedSuites...).without("test/integration"),
	shortRace("internal/processor"),
	short("test/platform").only(browserTests),
	short("test/guide").only(consoleTests),
	short("internal/tool/scaffold").only(projectTests),
	{packages: []string{"internal/kafka"}, flags: []string{"-short"}, kafka: true},
	{packages: []string{"test/integration"}, choice: []string{"-run", "^TestServersCommandLine$"}, kafka: true},
	// The tests of these packages need no servers, and so are fast even with the race detector. The
	// engine starts no goroutines, so it needs none.
	shortRace("pkg/edge/client", "internal/edge/gateway", "internal/edge/cluster", "internal/edge/push", "internal/edge/tunnel"),
	shortRace("internal/portal/...", "pkg/txn", "internal/protocol", "internal/protocol/txnlimit",
		"internal/protocol/txnclient", "internal/txnlog"),
}}

// checkedSuites lists the packages that push leaves to check. They run other programs, or random
// workloads on live platforms.
var checkedSuites = []string{
	"test/integration", "test/isolation", "test/differential", "test/faults", "test/access", "test/browser", "test/openapiclient",
}

// The tests of other packages that push leaves to check.
const (
	browserTests = "^TestBrowser"                                                       // they run Chromium
	consoleTests = "^Test(Console|ConsoleWithLogRouting|Shop|Exchange|ReadmeCommands)$" // they build and run the examples
	projectTests = "^TestNew$"                                                          // it builds a new project
)

// once makes each call leave out the packages that an earlier call tests.
func once(calls ...call) []call {
	var taken []string
	for i, c := range calls {
		calls[i] = c.without(taken...)
		taken = append(taken, c.packages...)
	}
	return calls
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
	c.choice = []string{"-run", tests}
	return c
}

// skip returns c without the tests that match a regular expression.
func (c call) skip(tests string) call {
	c.choice = []string{"-skip", tests}
	return c
}

// lessGC makes the garbage collector run less often, which speeds up the linker and the tests at
// the cost of memory.
var lessGC = []string{"GOGC=400"}

// all is the full suite, in slices of up to half an hour. Each continuous integration run includes one
// of them.
var all = []slice{
	{"race-core", "functions, the processor, storage and the Kafka client, with the race detector", []call{{
		packages: []string{
			"pkg/txn/...", "pkg/concern/...", "pkg/job", "pkg/rkcyimpl", "internal/engine/...", "internal/processor",
			"pkg/storage/...", "internal/storage/...", "internal/kafka/...",
		},
		but: []string{"internal/engine"}, flags: []string{"-race"},
	}, {packages: []string{"internal/engine"}}}}, // it starts no goroutines, and the detector would add a quarter of an hour
	{"race-edge", "the edge and its clients, with the race detector", raced("pkg/edge/...", "pkg/service", "internal/edge/...")},
	{"race-platform", "command line and portal, with the race detector", raced(platformPackages...)},
	{"race-nodes", "platforms that run in the process of the test, with the race detector", []call{
		{packages: []string{"test/platform"}, choice: []string{"-skip", browserTests}, flags: []string{"-race"}},
		{packages: []string{"test/platform"}, choice: []string{"-run", browserTests}, flags: []string{"-race"}},
	}},
	{"race-other", "the other packages of the main module, with the race detector", []call{{
		packages: []string{"..."}, but: slices.Concat([]string{
			"pkg/...", "internal/engine/...", "internal/processor", "internal/kafka/...", "internal/edge/...",
			"internal/storage/...",
		}, platformPackages),
		flags: []string{"-race"},
	}}},
	{"race-suites", "the guides and the other suites in test/, with the race detector", []call{{
		packages: []string{"test/..."}, but: []string{"test/access", "test/differential", "test/integration", "test/platform"},
		flags: []string{"-race"},
	}, {
		packages: []string{"test/differential"}, // with the race detector, its values of 1 MiB take most of an hour
	}}},
	{"race-programs", "the example programs, with the race detector",
		[]call{{packages: []string{"test/integration"}, choice: []string{"-skip", drills}, flags: []string{"-race"}}}},
	{"race-drill", "the slice drill, with the race detector", []call{
		{packages: []string{"test/integration"}, choice: []string{"-run", drills, "-skip", releases}, flags: []string{"-race"}},
	}},
	{"race-releases", "the slice releases, with the race detector", []call{
		{packages: []string{"test/integration"}, choice: []string{"-run", releases}, flags: []string{"-race"}},
	}},
	{"kafka-core", "the packages that use a broker, on Apache Kafka", []call{{
		packages: []string{"internal/kafka/...", "internal/processor", "pkg/storage/...", "internal/storage/..."},
		flags:    []string{"-race"}, kafka: true,
	}, {packages: []string{"test/isolation/..."}, flags: []string{"-race"}, kafka: true}}},
	{"kafka-nodes", "platforms that run in the process of the test, on Apache Kafka", []call{
		{packages: []string{"test/platform"}, choice: []string{"-skip", browserTests}, flags: []string{"-race"}, kafka: true},
	}},
	{"kafka-programs", "the example programs, on Apache Kafka", []call{
		{
			packages: []string{"test/integration/..."}, choice: []string{"-skip", "^Test(Embedded|Drill)"},
			flags: []string{"-race"}, kafka: true, alone: true,
		},
		{packages: []string{"examples/rpg/sim"}, flags: []string{"-race"}, kafka: true},
		{
			packages: []string{"internal/cli"}, choice: []string{"-run", "^TestOutcomesSurviveEdgeFailures$"},
			flags: []string{"-race"}, kafka: true,
		},
	}},
	{"oldest", "the tests that depend on the servers, on their oldest supported versions", slices.Concat(oldest.calls(), oldest.backups())},
	{"newest", "the tests that depend on the servers, on their newest supported versions",
		slices.Concat(newest.calls(), newestDump.backups())},
	{"simulation", "10,000 seeds of the simulation, and its negative controls", []call{{
		packages: []string{"internal/engine"}, choice: []string{"-run", "^TestSimulation$"}, flags: []string{"-sim.seeds=10000"},
	}, {
		packages: []string{"internal/engine"},
		choice:   []string{"-run", "^TestSimulation(Repartition|Replays|Programs|LogRouting|MixedRouting|Retries)$"},
		flags:    []string{"-sim.seeds=2000"},
	}, {
		packages: []string{"internal/engine"}, choice: []string{"-run", "^TestSimulation.*Find"},
	}}},
	{"isolation", "a minute of the isolation checker with each routing, on processors that move and die", []call{{
		packages: []string{"test/isolation"}, choice: []string{"-run", "^TestWorkload$"}, flags: []string{"-duration=60s"},
	}}},
	{"access", "every method on every protocol, as every kind of caller", []call{{packages: []string{"test/access"}}}},
	{"faults-leaders", "partition leaders move while processes are replaced, with 3 seeds", chaos("all", "-run", leaders, "-seeds=3")},
	{"faults-processes", "processes are killed and frozen", chaos("all", "-run", processes)},
	{"faults-members", "processes join, leave and are upgraded, and clocks jump", chaos("all", "-run", members)},
	{"faults-embedded", "the two previous slices on the embedded broker", chaos("embedded", "-run", processes+"|"+members)},
	{"faults-functions", "sagas move money through outages, and functions change in a rolling upgrade", chaos("all", "-run", functions)},
	{"faults-brokers", "brokers fail", chaos("all", "-run", brokers)},
	{"faults-networks", "networks fail, and records arrive late or twice", chaos("all", "-run", networks)},
	{"faults-unguarded", "the suite finds errors when a mechanism is disabled", chaos("all", "-run", unguarded)},
	{"faults-alerts", "status and the alerts report lasting outages, and ignore hostile clients", chaos("embedded", "-run", alerts)},
	{"faults-load", "databases fail, memory and disks are full, input is bad", chaos("all", "-skip",
		strings.Join([]string{leaders, processes, members, functions, brokers, networks, unguarded, alerts}, "|"))},
	{"drill", "disasters and operator mistakes, with their remedies",
		[]call{{packages: []string{"test/integration"}, choice: []string{"-run", drills, "-skip", releases}}}},
	{"releases", "upgrades and rollbacks under load, and a job over a million instances",
		[]call{{packages: []string{"test/integration"}, choice: []string{"-run", releases}}}},
	{"deployment", "vulnerabilities in dependencies, images, manifests and units",
		[]call{{targets: []string{"vuln", "check-docker", "check-deploy"}}}},
	{"compose", "the compose stack, in containers", []call{{targets: []string{"check-compose"}}}},
}

func raced(packages ...string) []call { return []call{{packages: packages, flags: []string{"-race"}}} }

// drills matches the names of the drills in test/integration, and releases those that change a running application.
const drills, releases = "^TestDrill", "^TestDrill(Release|Job)"

// Groups of fault scenarios. Each is a regular expression that matches subtest names of TestChaos in test/faults.
const (
	leaders   = "leaders|implicit-ack"
	processes = "kill|log-routing|failpoints|zombie|shop|shop-webhook"
	members   = "standbys|storm|storm-standbys|clocks|upgrade"
	functions = "sagas|function-upgrade|unversioned-upgrade"
	brokers   = "brokers|broker-disk-full"
	networks  = "late-append|networks|duplicates"
	unguarded = "unguarded"
	alerts    = "outages|hostile"
)

func chaos(mode, flag, scenarios string, more ...string) []call {
	return []call{
		{
			packages: []string{"test/faults"}, env: []string{"RKCY_CHAOS=" + mode},
			flags: append([]string{"-duration=6s"}, more...), choice: []string{flag, "^TestChaos$/^(" + scenarios + ")$"},
		},
	}
}

// title describes the call in progress output.
func (c call) title() string {
	words := slices.Concat(c.targets, c.packages, c.flags, c.choice)
	if c.kafka {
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
			chosen = append(chosen, check)
		case i >= 0:
			chosen = append(chosen, all[i])
		default:
			return nil, fmt.Errorf("unknown slice %q; \"list\" shows the names", name)
		}
	}
	return chosen, nil
}

// routine reports whether s is push or check, rather than a part of the full suite.
func (s slice) routine() bool { return s.name == push.name || s.name == check.name }

// width returns how many calls run concurrently, and how many packages each call tests
// concurrently. Tests spend most of their time waiting, so the product of the two may exceed the
// number of cores. It is still limited, because even an idle platform uses 5 to 10% of a core: the
// more platforms wait for their turn, the more CPU time the same tests take.
func (s slice) width() (calls, packages int) {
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
	args := []string{goTool(), "test", "-C=" + c.dir(), fmt.Sprint("-p=", width), "-parallel=4", "-timeout=60m", "-vet=off", "-ldflags=-s"}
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
	name, inTestModule := strings.CutPrefix(name, "test/")
	switch {
	case c.kafka && inTestModule:
		words = append(words, "go run -C test ./kafka run -- go test")
	case c.kafka:
		words = append(words, "go run -C test ./kafka run -- go test -C ..")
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

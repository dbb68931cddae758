package depstest

import (
	"slices"
	"strings"
	"testing"
)

// layers lists the top-level directories from top to bottom. A package may import from its own directory and from lower
// layers. The directories of one layer are independent, except that flows are clients of the edge.
var layers = [][]string{
	{"cmd", "examples", "internal/testkit"},
	{"pkg/accounts"},
	{"pkg/platform/cli", "pkg/platform/embedded", "pkg/platform/platformtest"},
	{"internal/tool"},
	{"internal/cli"},
	{"internal/node"},
	{"internal/ops"},
	{"internal/edge", "internal/processor", "internal/storage", "internal/flows"},
	{"internal/control"},
	{"internal/kafka"},
	{"internal/txnclient"},
	{"internal/core"},
	{"internal/limit"},
	{"internal/base", "proto", "clients"},
	{"pkg/rkcyimpl/wire"},
}

// place returns the directory that a package belongs to, and its layer, or -1 if layers does not list it. A public
// package belongs to the directory that implements it.
func place(name string) (directory string, layer int) {
	switch {
	case name == "pkg/rkcyimpl/wire":
		// The generated code in proto imports it, so it is a layer of its own.
	case within(name, "pkg/edge"):
		name = "internal/edge"
	case within(name, "pkg/storage/postgres"):
		name = "internal/storage"
	case within(name, "pkg") && !within(name, "pkg/accounts") && !strings.HasPrefix(name, "pkg/platform/"):
		name = "internal/core"
	}
	for layer, directories := range layers {
		for _, directory := range directories {
			if within(name, directory) {
				return directory, layer
			}
		}
	}
	return "", -1
}

// isTestSupport reports whether a package, such as platformtest, exists only to be imported by tests.
func isTestSupport(name string) bool {
	return within(name, "pkg", "internal/base") && strings.HasSuffix(name, "test") || within(name, "internal/testkit")
}

// isKernel reports whether p is the engine or one of its parts.
func isKernel(p pkg) bool { return within(p.name(), "internal/core/engine") }

const (
	librdkafka = "github.com/confluentinc/confluent-kafka-go"
	pgx        = "github.com/jackc/pgx"
)

var rules = []struct {
	name string
	// forbids reports whether package p must not import a path. The paths of this module are relative to it.
	forbids func(p pkg, path string) bool
	// If indirect is true, the rule also applies to the imports of imports.
	indirect bool
	// violations are pairs of a package and an import that the rule must reject.
	violations [][2]string
}{
	{
		name: "imports point down",
		forbids: func(p pkg, path string) bool {
			from, fromLayer := place(p.name())
			to, toLayer := place(path)
			allowed := from == to || toLayer > fromLayer || from == "internal/flows" && to == "internal/edge"
			return toLayer >= 0 && !allowed && !isTestSupport(p.name())
		},
		violations: [][2]string{
			{"internal/node", "internal/cli"},
			{"internal/control/registry", "pkg/edge"},
			{"pkg/edge", "internal/processor"},
			{"internal/edge/push", "internal/flows/trigger"},
			{"pkg/rkcyimpl/column", "internal/storage/pg"},
			{"internal/txnclient/txnsubmit", "internal/kafka"},
			{"internal/core/datamodel", "internal/txnclient/txnsubmit"},
			{"internal/base/heap", "proto/rkcy/v1"},
		},
	},
	{
		name: "the core and its clients do no I/O of their own",
		forbids: func(p pkg, path string) bool {
			return within(p.name(), "internal/core", "internal/txnclient") &&
				within(path, "os", "net", "database/sql", pgx) && path != "net/url"
		},
		violations: [][2]string{{"internal/core/engine/cache", "os"}, {"internal/core/pgtype", pgx + "/v5"}},
	},
	{
		name: "the engine is closed",
		forbids: func(p pkg, path string) bool {
			return isKernel(p) && within(path, "internal/core", "pkg") && !within(path, "pkg/txn", "pkg/rkcyimpl/wire") &&
				!within(strings.TrimPrefix(path, "internal/core/"),
					"engine", "txnstate", "txnfunc", "txnctx", "txnlimit", "logrecord", "indextree", "budget", "health")
		},
		indirect: true,
		violations: [][2]string{
			{"internal/core/engine", "internal/core/datamodel"},
			{"internal/core/engine", "internal/core/saga"},
			{"internal/core/engine/driver", "pkg/concern"},
		},
	},
	{
		name: "in the engine only what other goroutines read has a mutex",
		forbids: func(p pkg, path string) bool {
			return isKernel(p) && path == "sync" && !within(p.name(), "internal/core/engine/cache", "internal/core/engine/watch")
		},
		violations: [][2]string{{"internal/core/engine", "sync"}},
	},
	{
		name: "in the edge only submit uses Kafka",
		forbids: func(p pkg, path string) bool {
			return within(p.name(), "pkg/edge", "internal/edge") && p.name() != "internal/edge/submit" && within(path, "internal/kafka")
		},
		indirect:   true,
		violations: [][2]string{{"internal/edge/gateway", "internal/kafka"}},
	},
	{
		name: "the clients of Kafka and PostgreSQL stay in their packages",
		forbids: func(p pkg, path string) bool {
			return within(path, librdkafka) && !within(p.name(), "internal/kafka") ||
				within(path, pgx, "database/sql") && !within(p.name(), "pkg/storage/postgres", "internal", "examples/recipes")
		},
		violations: [][2]string{{"internal/processor", librdkafka + "/v2/kafka"}, {"pkg/storage", pgx + "/v5/pgxpool"}},
	},
	{
		name: "only tests import test support",
		forbids: func(p pkg, path string) bool {
			return isTestSupport(path) && !isTestSupport(p.name()) ||
				within(path, "internal/testkit") && !within(p.name(), "internal/testkit")
		},
		violations: [][2]string{{"internal/node", "pkg/edge/edgetest"}, {"pkg/platform/platformtest", "internal/testkit/storagetest"}},
	},
	{
		name: "no program links package testing, or can activate a failpoint",
		forbids: func(p pkg, path string) bool {
			// The library that downloads PostgreSQL imports testing, which we cannot change. Only programs that ask for the
			// embedded servers link it.
			fromLibrary := slices.Contains(p.Deps, "github.com/fergusstrange/embedded-postgres") && !slices.Contains(p.Imports, path)
			return !isTestSupport(p.name()) && (path == "testing" && !fromLibrary || path == "internal/base/failpoint/failpointtest")
		},
		indirect:   true,
		violations: [][2]string{{"cmd/rkcy", "testing"}, {"pkg/platform/embedded", "internal/base/failpoint/failpointtest"}},
	},
	{
		name: "the tools need no C compiler, and run no transactions",
		forbids: func(p pkg, path string) bool {
			return within(p.name(), "cmd") && within(path, librdkafka, "internal/kafka", "internal/processor", "internal/node")
		},
		indirect:   true,
		violations: [][2]string{{"cmd/rkcy", librdkafka + "/v2/kafka"}, {"cmd/rkcy", "internal/processor"}},
	},
	{
		name: "examples and accounts import only public packages",
		forbids: func(p pkg, path string) bool {
			return within(p.name(), "examples", "pkg/accounts") && within(path, "internal")
		},
		violations: [][2]string{{"examples/rpg", "internal/tool/devpostgres"}, {"pkg/accounts", "internal/core/budget"}},
	},
	{
		name: "applications link no tool unless they ask for it, and generated code links no engine",
		forbids: func(p pkg, path string) bool {
			directory, _ := place(p.name())
			forGeneratedCode := within(p.name(), "pkg") && directory == "internal/core" && !isTestSupport(p.name())
			return p.name() == "pkg/platform/cli" && within(path, "internal/tool") ||
				forGeneratedCode && within(path, "internal/core/engine")
		},
		indirect:   true,
		violations: [][2]string{{"pkg/platform/cli", "internal/tool/devbroker"}, {"pkg/concern", "internal/core/engine"}},
	},
}

func TestImportRules(t *testing.T) {
	packages := list(t, root)
	for _, rule := range rules {
		for _, p := range packages {
			paths := p.Imports
			if rule.indirect {
				paths = p.Deps
			}
			for _, path := range paths {
				if path = strings.TrimPrefix(path, module); rule.forbids(p, path) {
					t.Errorf("%s must not use %s: %s", p.name(), path, rule.name)
				}
			}
		}
	}
}

// The rules would silently ignore a directory that has no layer, or one that no longer exists.
func TestLayersMatchDirectories(t *testing.T) {
	used := map[string]bool{}
	for _, p := range list(t, root) {
		directory, layer := place(p.name())
		if layer < 0 {
			t.Errorf("%s is in no layer; move it into one of the existing directories", p.name())
		}
		used[directory] = true
	}
	for _, directory := range slices.Concat(layers...) {
		if !used[directory] {
			t.Errorf("layers lists %s, which does not exist", directory)
		}
	}
}

func TestImportRulesRejectViolations(t *testing.T) {
	for _, rule := range rules {
		if len(rule.violations) == 0 {
			t.Errorf("rule %q has no violation to test it with", rule.name)
		}
		for _, v := range rule.violations {
			if !rule.forbids(pkg{ImportPath: module + v[0]}, v[1]) {
				t.Errorf("rule %q allows %s to import %s", rule.name, v[0], v[1])
			}
		}
	}
}

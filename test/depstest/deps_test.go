package depstest

import (
	"slices"
	"strings"
	"testing"
)

// A component is a group of packages that may import each other. Each entry is a package path and
// includes all its subpackages, except those that match a longer entry. The first entry is also the
// component's name.
type component []string

// layers lists the components from top to bottom. A package may import from its own component and
// from lower layers. Components in the same layer are independent, except as listed in peers.
var layers = [][]component{
	{{"cmd"}, {"examples"}, {"internal/testkit"}},
	{{"pkg/platform"}},
	{{"internal/tool"}},
	{{"internal/cli"}},
	{{"internal/node"}},
	// Each of these depends on several components of the next layer.
	{{"internal/ops/monitor"}, {"internal/ops/repartition"}, {"internal/dev"}},
	{
		{"internal/ops/admin", "internal/ops/portal", "internal/ops/healthcheck"},
		{"internal/flows"},
		{"internal/edge", "pkg/edge"},
		{"internal/processor"},
		{"internal/storage", "pkg/storage/postgres"},
	},
	{{"internal/control"}, {"internal/core/logreader"}},
	{{"internal/core/consistentcut"}, {"internal/core/memrunner"}},
	{{"internal/core/saga"}},
	{{"internal/core/datamodel"}},
	{{"internal/core/engine"}, {"internal/kafka"}, {"internal/base/telemetry"}},
	{{"internal/core/access"}, {"internal/core/txnsubmit"}, {"internal/core/health"}},
	// The data model. Generated code imports it, so it must not need a server or cgo.
	{{"pkg/concern"}, {"pkg/service"}, {"pkg/job"}, {"pkg/rkcyimpl"}},
	{{"pkg/storage", "internal/core/pgtype", "internal/core/storageapi"}},
	{{"pkg/txn", "internal/core/txnstate", "internal/core/budget", "internal/core/indextree"}},
	{{"internal/core/logrecord"}},
	{{"proto"}, {"internal/base"}, {"clients"}},
}

// peers lists the permitted imports between components of the same layer.
var peers = map[[2]string]bool{
	{"internal/flows", "internal/edge"}:             true, // schedules and sources are clients of the edge
	{"internal/ops/admin", "internal/flows"}:        true, // operators inspect and steer change handlers
	{"internal/core/logreader", "internal/control"}: true, // the topology names the topics to read
}

// place returns the layer and the component of a package. ok is false if layers does not list it.
func place(name string) (layer int, componentName string, ok bool) {
	longest := 0
	for i, components := range layers {
		for _, c := range components {
			for _, entry := range c {
				if within(name, entry) && len(entry) > longest {
					layer, componentName, longest = i, c[0], len(entry)
				}
			}
		}
	}
	return layer, componentName, longest > 0
}

// isTestSupport reports whether a package, such as platformtest, exists only to be imported by tests.
func isTestSupport(name string) bool {
	return strings.HasSuffix(name, "test") || within(name, "internal/testkit")
}

// isKernel reports whether p is the engine or one of its parts.
func isKernel(p pkg) bool { return within(p.name(), "internal/core/engine") }

// filter returns the names for which keep is true.
func filter(names []string, keep func(string) bool) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !keep(name) })
}

// violator returns a fake package with the given direct imports, which is used to test that a rule
// rejects them.
func violator(name string, imports ...string) pkg {
	return pkg{ImportPath: module + name, Imports: imports, Deps: imports}
}

const librdkafka = "github.com/confluentinc/confluent-kafka-go"

var rules = []struct {
	name string
	// check returns the imports of p that break the rule.
	check func(p pkg) []string
	// violations are packages that the rule must reject.
	violations []pkg
}{
	{
		"every package has a layer",
		func(p pkg) []string {
			if _, _, ok := place(p.name()); !ok {
				return []string{"its own directory, which is missing from layers"}
			}
			return nil
		},
		[]pkg{violator("internal/misc")},
	},
	{
		"imports point down",
		func(p pkg) []string {
			layer, own, _ := place(p.name())
			return filter(local(p.Imports), func(name string) bool {
				otherLayer, other, _ := place(name)
				return !isTestSupport(p.name()) && other != own && otherLayer <= layer && !peers[[2]string{own, other}]
			})
		},
		[]pkg{
			violator("internal/node", module+"internal/cli"),
			violator("internal/control/registry", module+"pkg/edge"),
			violator("pkg/edge", module+"internal/processor"),
			violator("internal/edge/push", module+"internal/flows/trigger"),
			violator("internal/core/engine/cache", module+"internal/kafka"),
			violator("pkg/storage/column", module+"internal/storage/pg"),
			violator("pkg/txn", module+"internal/kafka"),
			violator("internal/core/logrecord", module+"pkg/txn"),
			violator("proto/rkcy/v1", module+"internal/base/defaults"),
			violator("internal/base/heap", module+"proto/rkcy/v1"),
			violator("pkg/concern", module+"examples/rpg/logic"),
		},
	},
	{
		"the engine is closed",
		func(p pkg) []string {
			if !isKernel(p) {
				return nil
			}
			return filter(local(p.Deps), func(name string) bool {
				return name != "internal/core/health" && !within(name,
					"internal/core/engine", "internal/core/txnstate", "internal/core/budget", "internal/core/indextree",
					"internal/core/logrecord", "internal/base",
					"pkg/txn", "proto")
			})
		},
		[]pkg{
			violator("internal/core/engine", module+"internal/core/datamodel"),
			violator("internal/core/engine", module+"internal/core/saga"),
			violator("internal/core/engine/driver", module+"pkg/concern"),
			violator("internal/core/engine/modelapi", module+"internal/core/access"),
			violator("internal/core/engine/cache", module+"pkg/storage"),
			violator("internal/core/engine", module+"internal/core/pgtype"),
		},
	},
	{
		"the engine has no I/O, and only its cache has a mutex",
		func(p pkg) []string {
			return filter(p.Imports, func(path string) bool {
				return isKernel(p) && (within(path, "os", "net") || path == "sync" && p.name() != "internal/core/engine/cache")
			})
		},
		[]pkg{violator("internal/core/engine", "sync"), violator("internal/core/engine/cache", "os")},
	},
	{
		"only tests import test support",
		func(p pkg) []string {
			return filter(local(p.Imports), func(name string) bool { return isTestSupport(name) && !isTestSupport(p.name()) })
		},
		[]pkg{violator("internal/node", module+"pkg/edge/edgetest")},
	},
	{
		"no shipped program and no public package imports the testkit",
		func(p pkg) []string {
			return filter(local(p.Deps), func(name string) bool {
				return within(name, "internal/testkit") && !within(p.name(), "internal/testkit")
			})
		},
		[]pkg{
			violator("cmd/rkcy", module+"internal/testkit/apachekafka"),
			violator("internal/tool/devpostgres", module+"internal/testkit"),
			violator("pkg/platform/platformtest", module+"internal/testkit/storagetest"),
		},
	},
	{
		"internal test support is in the testkit",
		func(p pkg) []string {
			if within(p.name(), "internal") && isTestSupport(p.name()) && !within(p.name(), "internal/testkit") {
				return []string{"its own directory, which belongs in internal/testkit"}
			}
			return nil
		},
		[]pkg{violator("internal/kafka/kafkatest")},
	},
	{
		"in the edge only submit uses Kafka",
		func(p pkg) []string {
			return filter(local(p.Deps), func(name string) bool {
				return within(p.name(), "pkg/edge", "internal/edge") && p.name() != "internal/edge/submit" && within(name, "internal/kafka")
			})
		},
		[]pkg{violator("internal/edge/gateway", module+"internal/kafka")},
	},
	{
		"only internal/kafka imports librdkafka",
		func(p pkg) []string {
			return filter(slices.Concat(p.Imports, p.TestImports, p.XTestImports), func(path string) bool {
				return within(path, librdkafka) && !within(p.name(), "internal/kafka")
			})
		},
		[]pkg{
			violator("pkg/concern", librdkafka+"/v2/kafka"),
			{ImportPath: module + "pkg/concern", XTestImports: []string{librdkafka + "/v2/kafka"}},
		},
	},
	{
		"only one public package imports a database driver",
		func(p pkg) []string {
			return filter(p.Imports, func(path string) bool {
				return within(path, "github.com/jackc/pgx", "database/sql") && !within(p.name(), "pkg/storage/postgres", "internal")
			})
		},
		[]pkg{violator("pkg/storage", "github.com/jackc/pgx/v5/pgxpool")},
	},
	{
		"examples import only public packages",
		func(p pkg) []string {
			return filter(local(p.Imports), func(name string) bool { return within(p.name(), "examples") && within(name, "internal") })
		},
		[]pkg{violator("examples/rpg", module+"internal/tool/devpostgres")},
	},
	{
		"development servers are linked only on request",
		func(p pkg) []string {
			return filter(local(p.Deps), func(name string) bool {
				return p.name() == "pkg/platform" && within(name, "internal/tool/devbroker", "internal/tool/devpostgres")
			})
		},
		[]pkg{violator("pkg/platform", module+"internal/tool/devbroker")},
	},
}

func TestImportRules(t *testing.T) {
	packages := list(t, root)
	for _, rule := range rules {
		t.Run(rule.name, func(t *testing.T) {
			for _, p := range packages {
				if wrong := rule.check(p); len(wrong) > 0 {
					t.Errorf("%s must not use %s", p.name(), strings.Join(wrong, ", "))
				}
			}
		})
	}
	// Reject entries for packages that no longer exist, because they would silently check nothing.
	for _, entry := range slices.Concat(slices.Concat(layers...)...) {
		if !slices.ContainsFunc(packages, func(p pkg) bool { return within(p.name(), entry) }) {
			t.Errorf("layers lists %s, which does not exist", entry)
		}
	}
}

func TestImportRulesRejectViolations(t *testing.T) {
	for _, rule := range rules {
		if len(rule.violations) == 0 {
			t.Errorf("rule %q has no violation to test it with", rule.name)
		}
		for _, p := range rule.violations {
			if len(rule.check(p)) == 0 {
				t.Errorf("rule %q allows %s to import %v", rule.name, p.name(), p.Imports)
			}
		}
	}
}

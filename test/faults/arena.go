package faults

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// session is the consumer group session timeout. It is generous, because the machine may be busy.
const session = 3 * time.Second

// arena is the platform on which one scenario runs: its topics, tables and child processes. Several
// arenas may share the same Kafka and PostgreSQL servers.
type arena struct {
	t    testing.TB
	site site
	// directKafka and directDSN are the servers' addresses, bypassing any proxy.
	directKafka, directDSN string
	processes              []*process
	// oncall checks that status and the alerts notice each outage of the scenario.
	oncall *oncall.Watch
}

// newArena returns an arena on the given servers, after creating its topics and tables. The change functions modify
// the configuration of all its processes.
func newArena(t testing.TB, bootstrap, dsn string, change ...func(*site)) *arena {
	t.Helper()
	a := &arena{
		t: t, directKafka: bootstrap, directDSN: dsn,
		site: site{Bootstrap: bootstrap, DSN: dsn, Name: "chaos-" + strings.ToLower(rand.Text()[:8]), Session: session},
	}
	for _, fn := range change {
		fn(&a.site)
	}
	a.prepare()
	a.oncall = oncall.Start(t)
	a.oncall.SetStatus(a.site.status)
	return a
}

// prepare creates or updates the topics and tables, with the site's program.
func (a *arena) prepare() {
	a.t.Helper()
	// Retry, because freshly started brokers may be too slow for the suite's short timeouts. The record of an
	// attempt that has timed out can still arrive, and then conflicts with the next.
	testkit.RetryOn(a.t, testkit.Outage+`|chaos published version \d+ at the same time`, func() error {
		if a.site.Program == "" {
			return a.site.prepare(a.t.Context())
		}
		cmd, _, err := childproc.Command(a.site.Program, envPrepare, a.site)
		if err != nil {
			return err
		}
		return oncall.Run(cmd)
	})
}

// status does what the status command does, and returns its problems as an error.
func (s site) status(ctx context.Context) error {
	app := s.application()
	platform, logger := app.Complete(s.platform()), slog.New(slog.DiscardHandler)
	log := node.Stream(platform, "status", logger)
	version, err := registry.Current(ctx, log, platform.Names())
	if err != nil {
		return err
	}
	db, err := pg.Open(pg.Config{DSN: s.DSN, Mappings: app.Mappings(), Logger: logger})
	if err != nil {
		return err
	}
	defer db.Close()
	cfg := app.Admin(platform, log, topology.NewRouter(version.GetConfig()), map[string]node.Target{"main": db})
	status, err := admin.New(cfg).GetStatus(ctx, &adminv1.GetStatusRequest{})
	if problems := health.Failures(status.GetProblems()); len(problems) > 0 {
		return errors.New(strings.Join(problems, "\n"))
	}
	return err
}

// verifyDatabase requires that "db verify" finds no difference. Every scenario ends with it.
func (a *arena) verifyDatabase() {
	a.t.Helper()
	s, file := a.site, filepath.Join(a.t.TempDir(), "platform.json")
	s.Bootstrap, s.DSN = a.directKafka, a.directDSN
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(s.platform().File)
	if err == nil {
		err = os.WriteFile(file, text, 0o600)
	}
	if err != nil {
		a.t.Fatal(err)
	}
	awaitVerified(a.t, func() error {
		var out strings.Builder
		cmd := cli.New(s.application())
		cmd.SetArgs([]string{"db", "verify", "-f", file})
		cmd.SetOut(&out)
		cmd.SetErr(&out)
		if err := cmd.ExecuteContext(a.t.Context()); err != nil {
			return fmt.Errorf("%w: %s", err, &out)
		}
		return nil
	})
}

// awaitVerified repeats a run of "db verify" until the platform has recovered enough to complete it. A difference fails the test at once.
func awaitVerified(t testing.TB, verify func() error) {
	t.Helper()
	if t.Failed() {
		return
	}
	testkit.RetryOn(t, testkit.Outage, func() error {
		err := verify()
		if err != nil && foundDifference.MatchString(err.Error()) {
			t.Error(err)
			return nil
		}
		return err
	})
}

var foundDifference = regexp.MustCompile(`found \d+ difference|differs from its rows|refer to a missing`)

// twoActive makes two processors share the partitions, so that transactions take locks and send messages. By default, a
// second processor is a standby.
func twoActive(s *site) { s.Active = "2" }

// allActive is like twoActive, but gives each process partition its own partition of the journal topic.
func allActive(s *site) { s.Active = "all" }

// awaitCrossing waits until a transaction has crossed workers. If none can, a scenario tests no locks or messages.
func (a *arena) awaitCrossing() {
	a.t.Helper()
	crossed := regexp.MustCompile(`(?m)^rkcy_transactions_crossed_total(\{.*\})? [1-9]`)
	testkit.Until(a.t, "a transaction crosses workers", func() bool {
		return slices.ContainsFunc(a.processes, func(p *process) bool { return crossed.Match(p.scrape(a.t.Context())) })
	})
}

// setRouting publishes a routing.
func (a *arena) setRouting(routing string) {
	a.t.Helper()
	a.site.Routing = routing
	a.prepare()
}

// Role sets to pass to launch.
var (
	processor = node.Roles{Processor: true}
	storer    = node.Roles{Storage: true}
	edger     = node.Roles{Edge: true}
	both      = node.Roles{Processor: true, Storage: true}
)

// launch starts a process with the given roles and does not wait for it to become ready. The
// optional change functions modify the process's configuration before it starts.
func (a *arena) launch(name string, roles node.Roles, change ...func(*site)) *process {
	a.t.Helper()
	s := a.site
	s.Roles = roles
	for _, fn := range change {
		fn(&s)
	}
	program := s.Program
	if program == "" {
		var err error
		if program, err = os.Executable(); err != nil {
			a.t.Fatal(err)
		}
	}
	p := launch(a.t, program, name, s)
	p.oncall = a.oncall
	a.oncall.Scrape(p.metricsAddr)
	a.processes = append(a.processes, p)
	return p
}

// throughKafka starts a proxy in front of the brokers. It returns the proxy, and an option for
// launch that makes a process connect through it.
func (a *arena) throughKafka() (*kafkaProxy, func(*site)) {
	a.t.Helper()
	p, err := newKafkaProxy(a.directKafka)
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(p.close)
	return p, func(s *site) { s.Bootstrap = p.bootstrap() }
}

// throughPostgres starts a proxy in front of the database. It returns the proxy, and an option for
// launch that makes a process connect through it.
func (a *arena) throughPostgres() (*tcpProxy, func(*site)) {
	a.t.Helper()
	u, err := url.Parse(a.directDSN)
	if err != nil {
		a.t.Fatal(err)
	}
	p, err := newTCPProxy(u.Host)
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(p.close)
	u.Host = p.addr()
	return p, func(s *site) { s.DSN = u.String() }
}

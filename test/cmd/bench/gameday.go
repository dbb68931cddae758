package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	bankv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/bank/proto/bank/v1"
)

// gameDayRows is the number of characters that trade during the game day.
const gameDayRows = 10_000

// gameDayOptions configures a game day. It is stored with the result.
type gameDayOptions struct {
	Duration time.Duration `json:"duration_ns"`
	Rate     int           `json:"per_second"`
	// Control makes the run a negative control; see traders.control.
	Control bool `json:"control,omitempty"`
}

// gameDayResult is what the chart of a game day shows.
type gameDayResult struct {
	Commit  string         `json:"commit"`
	CPUs    int            `json:"cpus"`
	Options gameDayOptions `json:"options"`
	// Acknowledged counts the trades that took effect. Failed counts those that returned an error to their caller.
	Acknowledged int `json:"acknowledged"`
	Failed       int `json:"failed"`
	// Violation is the finding of the audit, or empty if it has passed.
	Violation string   `json:"violation,omitempty"`
	Events    []event  `json:"events"`
	Seconds   []second `json:"seconds"`
}

// event is a fault or a release. Its times are seconds since the start of the load.
type event struct {
	Name string  `json:"name"`
	From float64 `json:"from"`
	To   float64 `json:"to"`
}

// runGameDay implements "bench gameday". It keeps a fixed rate of contended trades while parts of the deployment fail,
// and then audits every row. Both processes have all roles and default settings, and the three brokers have the
// recommended ones.
func runGameDay(ctx context.Context, args []string) error {
	var o gameDayOptions
	var p paths
	f := flag.NewFlagSet("bench gameday", flag.ContinueOnError)
	f.DurationVar(&o.Duration, "duration", 10*time.Minute, "duration of the load; PostgreSQL is down for a tenth of it")
	f.IntVar(&o.Rate, "rate", 1000, "trades per second")
	f.BoolVar(&o.Control, "control", false,
		"run a negative control, whose callers repeat slow requests without their idempotency keys; the audit must fail")
	f.StringVar(&p.out, "out", "build/bench", "directory in which to write gameday.svg and gameday.json")
	f.StringVar(&p.dataDir, "data-dir", "", "directory for the data of the brokers and the database (default: a temporary directory)")
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 || o.Rate < 10 || o.Duration < 10*time.Second {
		return errors.New("bench gameday takes only flags, and needs a -rate of at least 10 and a -duration of at least 10s")
	}
	if err := os.MkdirAll(p.out, 0o750); err != nil {
		return err
	}
	heap.Tune(0)
	return withRunner(ctx, options{Seed: 1, CacheBytes: defaults.CacheBytes, paths: p}, func(r *runner) error {
		result, err := r.gameDay(ctx, o)
		if result == nil {
			return err
		}
		return errors.Join(err, result.report(p.out))
	})
}

// gameDay starts the brokers and the platform, and plays the day. It has a result if the audit has run.
func (r *runner) gameDay(ctx context.Context, o gameDayOptions) (_ *gameDayResult, err error) {
	r.at, err = startKafka(ctx, apachekafka.Config{Brokers: 3, Properties: apachekafka.RecommendedTiming()}, r.dir, r.logger)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.at.stop()) }()
	d, err := r.deploy(ctx, "gameday", characters(gameDayRows), nil)
	if err != nil {
		return nil, err
	}
	defer d.close(&err)
	d.roaming = true
	if err := d.resize(2); err != nil {
		return nil, err
	}
	if err := d.preloaded(ctx, gameDayRows); err != nil {
		return nil, err
	}
	logf("warming up the brokers")
	if err := d.warm(ctx, min(o.Duration/10, time.Minute), trade(bothSidesZipf, gameDayRows)); err != nil {
		return nil, err
	}
	return d.play(ctx, o)
}

// play runs the load and the events, and audits the database.
func (d *deployment) play(ctx context.Context, o gameDayOptions) (*gameDayResult, error) {
	opening, err := readBooks(ctx, d.db)
	if err != nil {
		return nil, err
	}
	result := &gameDayResult{Commit: d.result.Commit, CPUs: d.result.CPUs, Options: o}
	t := &traders{clients: d.conns, control: o.Control, began: time.Now(), expected: opening}
	alreadyStored := d.acknowledged.Load()
	var stored []progress
	over := make(chan struct{})
	tasks, running := errgroup.WithContext(ctx)
	tasks.Go(func() error {
		t.run(running, o.Rate, over)
		return nil
	})
	tasks.Go(func() error {
		stored = watchDatabase(running, d.db, d.data.audit, alreadyStored, t.began, over)
		return nil
	})
	tasks.Go(func() (err error) {
		defer close(over)
		result.Events, err = d.disrupt(running, t.began, o.Duration)
		return err
	})
	if err := errors.Join(tasks.Wait(), ctx.Err()); err != nil {
		return nil, err
	}
	result.Seconds = summarizeSeconds(t.requests, stored)
	for _, s := range result.Seconds {
		result.Failed += s.Failed
	}
	if err := t.resolve(ctx); err != nil {
		return nil, err
	}
	result.Acknowledged = t.acknowledged
	if err := d.catchUp(ctx); err != nil {
		return nil, err
	}
	closing, err := readBooks(ctx, d.db)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(t.expected.compare(closing), checkServed(result.Failed, len(t.requests))); err != nil {
		result.Violation = err.Error()
	}
	return result, nil
}

// checkServed fails if more than a twentieth of the requests have failed, which is half of the longest outage. A
// platform that refused everything would otherwise pass the audit.
func checkServed(failed, requests int) error {
	if 20*failed > requests {
		return fmt.Errorf("%d of %d requests have failed", failed, requests)
	}
	return nil
}

// disrupt causes the events, one at a time, and returns when the day is over. A quiet period follows each event, even if
// that extends the day on a slow machine.
func (d *deployment) disrupt(ctx context.Context, began time.Time, duration time.Duration) (events []event, err error) {
	percent := duration / 100
	outage := max(5*percent, 15*time.Second) // the machine must not return before it has been replaced
	for _, e := range []struct {
		name string
		at   time.Duration
		run  func() error
	}{
		{"processor killed", 5 * percent, func() error { return d.killProcessor(ctx) }},
		{"leader killed", 18 * percent, func() error { return d.killBroker(ctx, true, outage) }},
		{"follower killed", 34 * percent, func() error { return d.killBroker(ctx, false, outage) }},
		{"host frozen", 50 * percent, func() error { return d.freezeHost(ctx, outage) }},
		{"PostgreSQL stopped", 65 * percent, func() error { return d.stopPostgres(ctx, 10*percent) }},
		{"new release", 86 * percent, func() error { return d.rollOut(ctx) }},
	} {
		sleep(ctx, time.Until(began.Add(e.at)))
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		from := time.Since(began).Seconds()
		logf("%.0f s: %s", from, e.name)
		if err := e.run(); err != nil {
			return nil, fmt.Errorf("%s: %w", e.name, err)
		}
		events = append(events, event{e.name, from, time.Since(began).Seconds()})
		sleep(ctx, 5*percent)
	}
	sleep(ctx, time.Until(began.Add(duration)))
	return events, nil
}

// replace ends a server and starts another at its address, as a supervisor would. It returns when that is warm.
func (d *deployment) replace(ctx context.Context, i int, end func(*child) error) error {
	old := d.remove(i)
	if err := end(old.child); err != nil {
		return err
	}
	cfg := d.cfg
	cfg.GRPC = old.GRPC
	s, err := d.start(cfg)
	if err != nil {
		return err
	}
	d.servers = append(d.servers, s)
	return d.preloaded(ctx, gameDayRows)
}

// killProcessor kills the active processor.
func (d *deployment) killProcessor(ctx context.Context) error {
	active, err := d.active()
	if err != nil {
		return err
	}
	return d.replace(ctx, active, (*child).kill)
}

// freezeHost freezes the process of the active processor, which to all others looks like the loss of its host. A new
// process replaces it after an outage.
func (d *deployment) freezeHost(ctx context.Context, outage time.Duration) error {
	active, err := d.active()
	if err != nil {
		return err
	}
	return d.replace(ctx, active, func(c *child) error {
		if err := c.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
		sleep(ctx, outage)
		return c.kill()
	})
}

// killBroker kills the leader of the journal or one of its followers, and restarts it after an outage. It spares the
// active controller if it has a choice.
func (d *deployment) killBroker(ctx context.Context, leader bool, outage time.Duration) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(d.at.bootstrap, ",")...))
	if err != nil {
		return err
	}
	defer client.Close()
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: new(d.cfg.platform().Names().JournalTopic())}}
	metadata, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	if len(metadata.Topics) != 1 || len(metadata.Topics[0].Partitions) != 1 || metadata.Topics[0].Partitions[0].Leader < 1 {
		return fmt.Errorf("the journal should have one partition with a leader, but has %+v", metadata.Topics)
	}
	controller, err := d.at.cluster.ActiveController(ctx)
	if err != nil {
		return err
	}
	victim := int(metadata.Topics[0].Partitions[0].Leader) - 1 // the ids of brokers start at 1
	if !leader {
		next, last := (victim+1)%3, (victim+2)%3
		victim = choose(next == controller, last, next)
	}
	if victim == controller {
		logf("that broker is also the active controller, so its replacement takes longer")
	}
	if err := d.at.cluster.KillBroker(victim); err != nil {
		return err
	}
	sleep(ctx, outage)
	return d.at.cluster.StartBroker(ctx, victim)
}

func (d *deployment) stopPostgres(ctx context.Context, outage time.Duration) error {
	if err := d.pg.Shutdown(); err != nil {
		return err
	}
	sleep(ctx, outage)
	return d.pg.Restart(ctx)
}

// rollOut rolls out a release that adds Concerns, with the steps of docs/guide/releases.md. It replaces the standby first.
func (d *deployment) rollOut(ctx context.Context) error {
	d.cfg.App = appRelease
	if err := d.cfg.migrate(ctx, d.logger); err != nil {
		return err
	}
	if err := d.cfg.guard(ctx); err != nil {
		return err
	}
	if err := d.cfg.publish(ctx, d.logger); err != nil {
		return err
	}
	if err := d.awaitActive(ctx); err != nil {
		return err
	}
	active, err := d.active()
	if err != nil {
		return err
	}
	// The successor of the standby is appended, which leaves the remaining old process at index 0.
	for _, i := range []int{1 - active, 0} {
		if err := d.replace(ctx, i, (*child).stop); err != nil {
			return err
		}
	}
	_, err = bankv1.NewBankClient(d.conns[0]).Transfer(ctx, &bankv1.TransferRequest{From: "nobody", To: "else", Amount: 1})
	if status.Code(err) != codes.NotFound {
		return errors.Join(errors.New("the release's new method should not find an account"), err)
	}
	return nil
}

// report writes the result and its chart to dir, and prints a summary. It fails if the audit has.
func (g *gameDayResult) report(dir string) error {
	raw, err := json.Marshal(g)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, choose(g.Options.Control, "gameday-control", "gameday"))
	if err := errors.Join(os.WriteFile(file+".json", raw, 0o600), os.WriteFile(file+".svg", g.chart(), 0o600)); err != nil {
		return err
	}
	var rows [][]string
	for i, e := range g.Events {
		// The effects of an event last until the next one. Requests of the second before it can wait for it too.
		end := len(g.Seconds)
		if i+1 < len(g.Events) {
			end = min(end, int(g.Events[i+1].From)-1)
		}
		worst := worstOf(g.Seconds[min(max(int(e.From)-1, 0), end):end])
		rows = append(rows, []string{e.Name, number(worst.P99), withCommas(worst.Failed), number(worst.Lag)})
	}
	fmt.Print(table(rows, "event", "highest 99th percentile, ms", "failed requests", "longest lag of the database, s"))
	fmt.Printf("\n%s\nThe chart is in %s.svg.\n", g.verdict(), file)
	if g.Violation != "" {
		return errors.New("the audit has failed: " + g.Violation)
	}
	return nil
}

// verdict summarizes the day in one line.
func (g *gameDayResult) verdict() string {
	audit := choose(g.Violation == "", "Audit: none lost, none doubled.", "THE AUDIT HAS FAILED.")
	return fmt.Sprintf("%s trades, %s failed requests. %s", withCommas(g.Acknowledged), withCommas(g.Failed), audit)
}

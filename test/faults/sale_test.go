package faults

import (
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// envStadium makes the test binary run as the program of the ticket sale. Its value is the payment provider's URL.
const envStadium = "RKCY_CHAOS_STADIUM"

// envByEvent, if it is true, makes that program the release that declares the event as its partition key.
const envByEvent = "RKCY_CHAOS_BY_EVENT"

var buyersPerBurst = flag.Int("buyers", 2000, "number of buyers in each burst of the sale scenario")

// paymentTime is how long the payment provider takes to respond.
const paymentTime = 2 * time.Second

// stadiumFile is the platform file, which leaves every setting at its default.
const stadiumFile = `name: %s
storage: {targets: [{name: main}]}
`

// runStadium never returns if this process was started as the program of the ticket sale.
func runStadium() {
	if url := os.Getenv(envStadium); url != "" {
		app := sale.Application(partner.Client{URL: url})
		if os.Getenv(envByEvent) == "true" {
			app = sale.PartitionByEvent(app)
		}
		os.Exit(cli.Main(app))
	}
}

// ticketSale is the scenario in which thousands of buyers hold and pay for the best seats, while the two processes are
// replaced in a rolling deployment, and then the active one is killed. The processes and the clients have their default
// settings. Every call must get the application's answer, and the tables and the payments must agree with the answers.
func ticketSale(t *testing.T) {
	s := openStadium(t, sale.Event)
	// Each burst starts as soon as the standby is ready, so its cache may still be cold when it takes over.
	s.burst("first stop", stopDuringBurst)
	s.burst("second stop", stopDuringBurst)
	s.burst("kill", (*process).kill)
	s.audit()
	s.verify()
}

// stopDuringBurst stops a process as a deployment does. If the machine needs longer for the burst than an edge drains,
// the edge cuts off the remaining calls and reports that with its exit code. Their clients must then retry elsewhere.
func stopDuringBurst(p *process) {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(patience):
		p.t.Fatalf("%s did not exit after SIGTERM", p.name)
	}
	switch {
	case p.cmd.ProcessState.Success():
	case p.says("did not finish within the drain time-out"):
		p.t.Log(strings.TrimSpace(p.log(1 << 10)))
	default:
		p.t.Errorf("%s: %v after SIGTERM\n%s", p.name, p.cmd.ProcessState, p.log(4<<10))
	}
}

// stadium runs the ticket sale in an active process and a standby.
type stadium struct {
	t        *testing.T
	dsn      string
	file     string
	command  func(args ...string) *exec.Cmd
	keyFile  string
	tokens   *devtoken.Issuer
	provider *partner.Fake
	crowd    *sale.Crowd
	// byEvent selects the release that command runs; see envByEvent.
	byEvent bool
	// clients each choose an edge at random, so there are enough of them to use both.
	clients [8]*client.Client

	// A process always restarts with the addresses of its predecessor.
	grpcAddrs, metricsAddrs [2]string
	running                 [2]*process
}

// openStadium starts both processes, and creates the events and their seats.
func openStadium(t *testing.T, events ...string) *stadium {
	t.Helper()
	dir, kafka, name := t.TempDir(), broker(t), "sale-"+strings.ToLower(rand.Text()[:8])
	s := &stadium{
		t: t, dsn: devpostgres.Test(t).NewDatabase(t), keyFile: filepath.Join(dir, "token.key"),
		provider: &partner.Fake{}, crowd: sale.NewCrowd(),
		grpcAddrs: [2]string{freeAddr(t), freeAddr(t)}, metricsAddrs: [2]string{freeAddr(t), freeAddr(t)},
	}
	(&arena{t: t, directKafka: kafka, site: site{Name: name}}).deleteTopicsAfterwards()
	payments := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(paymentTime)
		s.provider.ServeHTTP(w, r)
	}))
	t.Cleanup(payments.Close)
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s.tokens, err = devtoken.LoadOrCreate(s.keyFile)
	if err != nil {
		t.Fatal(err)
	}
	s.file = filepath.Join(dir, "platform.yaml")
	if err := os.WriteFile(s.file, fmt.Appendf(nil, stadiumFile, name), 0o600); err != nil {
		t.Fatal(err)
	}
	s.command = func(args ...string) *exec.Cmd {
		cmd := exec.Command(program, append(args, "-f", s.file)...)
		cmd.Env = append(os.Environ(), "RKCY_KAFKA_BOOTSTRAP="+kafka, "RKCY_POSTGRES_DSN="+s.dsn, envStadium+"="+payments.URL,
			fmt.Sprint(envByEvent, "=", s.byEvent))
		return cmd
	}
	s.run("platform", "update")
	s.run("db", "migrate")
	s.launch(0)
	s.launch(1)
	for i := range s.clients {
		s.clients[i], err = client.New(client.Config{Addrs: s.grpcAddrs[:]})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.clients[i].Close)
	}
	if err := sale.Open(t.Context(), s.clients[0], events...); err != nil {
		t.Fatal(err)
	}
	s.audit()
	return s
}

// run runs a command, which must succeed.
func (s *stadium) run(args ...string) {
	s.t.Helper()
	if out, err := s.command(args...).CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

// launch starts one of the two processes, and waits until it is ready.
func (s *stadium) launch(i int) {
	s.t.Helper()
	readyFile := filepath.Join(s.t.TempDir(), "ready.json")
	s.running[i] = start(s.t, fmt.Sprint("stadium-", i), s.command("run", "--allow-unauthenticated",
		"--dev-key", s.keyFile, "--ready-file", readyFile,
		"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc="+s.grpcAddrs[i], "--metrics-listen", s.metricsAddrs[i]), nil)
	testkit.Eventually(s.t, "the process is ready", func() error {
		p := s.running[i]
		select {
		case <-p.done:
			s.t.Fatalf("%s has exited:\n%s", p.name, p.log(4<<10))
		default:
		}
		if _, err := os.Stat(readyFile); err != nil {
			return fmt.Errorf("%w\n%s", err, p.log(4<<10))
		}
		return nil
	})
}

// metric returns the sum of the series of process i whose text begins with prefix. There must be some.
func (s *stadium) metric(i int, prefix string) (sum float64, err error) {
	response, err := http.Get("http://" + s.metricsAddrs[i] + "/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && !strings.Contains(string(text), "\n"+prefix) {
		return 0, fmt.Errorf("process %d has no series that begins with %q", i, prefix)
	}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); strings.HasPrefix(line, prefix) {
			value, parseErr := strconv.ParseFloat(fields[len(fields)-1], 64)
			sum, err = sum+value, errors.Join(err, parseErr)
		}
	}
	return sum, err
}

// active returns the index of the process that owns the partitions.
func (s *stadium) active() (index int) {
	s.t.Helper()
	testkit.Eventually(s.t, "a processor is active", func() error {
		for i := range s.running {
			if owned, err := s.metric(i, "rkcy_partitions_owned{"); err != nil || owned > 0 {
				index = i
				return err
			}
		}
		return errors.New("neither process owns a partition")
	})
	return index
}

// burst releases all buyers at once. While they wait, it ends the active process and starts its replacement.
func (s *stadium) burst(name string, end func(*process)) {
	t := s.t
	t.Helper()
	requests, err := sale.Requests(s.tokens, name+" ", *buyersPerBurst, source(0))
	if err != nil {
		t.Fatal(err)
	}
	active, before, began := s.active(), s.crowd.Tally(), time.Now()
	returned := make(chan struct{}, len(requests))
	var buyers sync.WaitGroup
	for i, r := range requests {
		buyers.Go(func() {
			conn := s.clients[i%len(s.clients)]
			order := s.crowd.Hold(t.Context(), conn, r)
			returned <- struct{}{}
			if order != nil {
				s.crowd.Checkout(t.Context(), conn, r, order)
			}
		})
	}
	// After a tenth of the holds, most buyers are still queued, and the first are paying.
	for range len(requests) / 10 {
		<-returned
	}
	end(s.running[active])
	s.launch(active)
	buyers.Wait()
	after := s.crowd.Tally()
	if after.Unanswered() > 0 {
		t.Fatalf("%s: %d calls were shed, %d timed out and %d failed, while %d were answered:\n%s", name,
			after.Shed, after.TimedOut, after.Failed, after.Answered()-before.Answered(), strings.Join(after.Examples, "\n"))
	}
	t.Logf("%s: %d calls were answered in %v", name, after.Answered()-before.Answered(), time.Since(began).Round(100*time.Millisecond))
}

// audit checks the tables, and that the provider has charged exactly the paid orders.
func (s *stadium) audit() {
	t := s.t
	t.Helper()
	db, err := pgx.Connect(t.Context(), s.dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close(t.Context())
	testkit.Eventually(t, "the database catches up", func() error {
		err := s.crowd.Audit(t.Context(), db)
		if err != nil && !errors.Is(err, sale.ErrBehind) {
			t.Fatal(err)
		}
		return err
	})
	var paid, charged struct{ orders, amount int64 }
	var missingTickets int64
	const query = `SELECT count(*), coalesce(sum(amount), 0)::bigint, coalesce(sum(count), 0) - (SELECT count(*) FROM ticket)
		FROM "order" WHERE state = 2`
	if err := db.QueryRow(t.Context(), query).Scan(&paid.orders, &paid.amount, &missingTickets); err != nil {
		t.Fatal(err)
	}
	for _, d := range s.provider.Done() {
		if d.Paid() {
			charged.orders++
			charged.amount += d.Charge.Amount
		}
	}
	if paid != charged || missingTickets != 0 {
		t.Errorf("paid: %+v; charged: %+v; missing tickets: %d", paid, charged, missingTickets)
	}
}

// verify requires that "db verify" finds no difference.
func (s *stadium) verify() {
	s.t.Helper()
	awaitVerified(s.t, func() error { return oncall.Run(s.command("db", "verify")) })
}

package faults

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

const (
	// bystander is the end user who must not notice a single attacker.
	bystander = "ann"
	// rowTimeout limits the time from a request to its row in the database, during any attack.
	rowTimeout = 30 * time.Second
)

// containerMiB has the memory limits of deploy/kubernetes, by role. GOMEMLIMIT is three quarters of each.
var containerMiB = map[string]int{"edge": 512, "process": 1024, "storage": 512}

// attacks is the scenario in which one end user, and then 50, attack the examples and the forum, which have their default
// settings and are behind the shipped proxy. With one attacker, another user must lose no request. With 50, each process
// must stay within the memory of its container, and rows must keep reaching the database. No attacker may use much more
// than its budget.
func attacks(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the scenario reads the memory of processes from /proc")
	}
	for _, e := range []struct {
		name string
		open func(*testing.T) (*besieged, []attack)
	}{{"rpg", besiegeGame}, {"exchange", besiegeExchange}, {"shop", besiegeShop}, {"forum", besiegeForum}} {
		t.Run(e.name, func(t *testing.T) {
			b, list := e.open(t)
			b.idle = b.observe(t, *duration, nil)
			for _, users := range []int{1, 50} {
				for _, a := range list {
					if a.alone && users > 1 {
						continue
					}
					t.Run(fmt.Sprint(a.name, "-", users), func(t *testing.T) { b.withstand(t, a, users) })
				}
			}
			if b.probe != nil {
				b.probe(t)
			}
			awaitVerified(t, func() error { return oncall.Run(b.command("db", "verify")) })
		})
	}
}

// attack is what each attacker does.
type attack struct {
	name string
	// prepare creates what a new user needs, and returns the requests that it repeats.
	prepare func(user string) ([]shot, error)
	send    sender
	// hold, if not nil, returns the subscriptions that a user opens first, and then keeps reading.
	hold func(user string) []shot
	// inOrder is true if each of those must have begun before the next is opened.
	inOrder bool
	// interval, if not 0, is the time between an attacker's requests. By default, it floods the edge.
	interval time.Duration
	// anonymous attackers have no accounts. They can call only the application's methods: the edge is in development mode,
	// and would take them for staff if they subscribed. An account has the same budget as an address, and larger shares.
	anonymous bool
	// dormant is true if nothing that the attacker follows changes, and it sends no further requests.
	dormant bool
	// alone is true if one attacker proves all there is to prove.
	alone bool
	// stored, if not nil, starts to count the bytes that are written to a store, and returns the function that ends the
	// count. They must be between least and most for each request that is not refused.
	stored      func(*testing.T) (end func() int64)
	least, most int64
}

// besieged is an example that runs with one process for each role.
type besieged struct {
	// at has the addresses of the proxy. Only staff connect to the edge itself.
	at struct{ HTTP, GRPC string }
	// kafka is the bootstrap address, and name begins the names of the example's topics.
	kafka, name string
	running     map[string]*process
	tokens      *devtoken.Issuer
	staff       *client.Client
	db          *pgx.Conn
	// write creates an instance of concern for the bystander, and returns its key. Its row goes to table.
	write          func(context.Context, grpc.ClientConnInterface) (key string, err error)
	concern, table string
	command        func(args ...string) *exec.Cmd
	// watch, if not nil, opens the bystander's live queries, and checks them in the background until ctx ends. Its result
	// opens another one.
	watch func(ctx context.Context, t *testing.T, running *sync.WaitGroup) (another func())
	// probe, if not nil, runs the attacks that are after secrets rather than resources.
	probe func(t *testing.T)

	// idle is what the platform uses without attackers.
	idle consumption
	// rounds counts the attacks, so that each can have new addresses.
	rounds byte
}

// besiege starts an example.
func besiege(t *testing.T, example string, env ...string) *besieged {
	t.Helper()
	text, err := os.ReadFile("../../examples/" + example + "/platform.yaml")
	noError(t, err)
	return besiegeProgram(t, example, childproc.Build(t, "examples/"+example), text, env...)
}

// besiegeProgram starts a program with the text of its platform file.
func besiegeProgram(t *testing.T, example, program string, text []byte, env ...string) *besieged {
	t.Helper()
	dir, kafka, dsn := t.TempDir(), broker(t), devpostgres.Test(t).NewDatabase(t)
	name := example + "-" + strings.ToLower(rand.Text()[:8])
	(&arena{t: t, directKafka: kafka, site: site{Name: name}}).deleteTopicsAfterwards()
	file, keyFile := filepath.Join(dir, "platform.yaml"), filepath.Join(dir, "key")
	noError(t, os.WriteFile(file, bytes.Replace(text, []byte("name: "+example), []byte("name: "+name), 1), 0o600))
	command := func(args ...string) *exec.Cmd {
		cmd := exec.Command(program, append(args, "-f", file)...)
		cmd.Env = append(append(os.Environ(), env...), "RKCY_KAFKA_BOOTSTRAP="+kafka, "RKCY_POSTGRES_DSN="+dsn, "GOGC=")
		return cmd
	}
	for _, args := range [][]string{{"platform", "update"}, {"db", "migrate"}} {
		if out, err := command(args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	tokens, err := devtoken.LoadOrCreate(keyFile)
	noError(t, err)
	b := &besieged{running: map[string]*process{}, command: command, kafka: kafka, name: name, tokens: tokens}
	for role, mib := range containerMiB {
		args := []string{"run", "--role", role, "--ready-file", filepath.Join(dir, role)}
		if role == "edge" {
			args = append(args, "--dev-key", keyFile, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0",
				"--set", "edge.trusted_proxies=[127.0.0.1]", "--allow-unauthenticated")
		}
		cmd := command(args...)
		cmd.Env = append(cmd.Env, fmt.Sprintf("GOMEMLIMIT=%dMiB", mib*3/4))
		b.running[role] = start(t, role, cmd, nil)
	}
	for role := range containerMiB {
		testkit.Eventually(t, role+" is ready", func() error {
			text, err := os.ReadFile(filepath.Join(dir, role))
			if err != nil || role != "edge" {
				return err
			}
			return json.Unmarshal(text, &b.at)
		})
	}
	b.staff, err = client.New(client.Config{Addrs: []string{b.at.GRPC}})
	noError(t, err)
	t.Cleanup(b.staff.Close)
	b.startProxy(t)
	b.db, err = pgx.Connect(t.Context(), dsn)
	noError(t, err)
	t.Cleanup(func() { b.db.Close(context.Background()) })
	return b
}

// startProxy puts nginx in front of the edge.
func (b *besieged) startProxy(t *testing.T) {
	t.Helper()
	proxy := childproc.Nginx{
		Dir: t.TempDir(), HTTPPort: childproc.ReservePort(t), GRPCPort: childproc.ReservePort(t), EdgeHTTP: b.at.HTTP, EdgeGRPC: b.at.GRPC,
	}
	args := proxy.Args(t)
	b.running["proxy"] = start(t, "proxy", exec.Command(args[0], args[1:]...), nil)
	b.at.HTTP, b.at.GRPC = fmt.Sprint("127.0.0.1:", proxy.HTTPPort), fmt.Sprint("127.0.0.1:", proxy.GRPCPort)
	testkit.Eventually(t, "the proxy listens", func() error {
		conn, err := net.Dial("tcp", b.at.GRPC)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// historyBytes counts the bytes that are added to the history.
func (b *besieged) historyBytes(t *testing.T) (end func() int64) {
	size := func() (n int64) {
		noError(t, b.db.QueryRow(context.Background(), "SELECT coalesce(sum(length(records)), 0) FROM rkcy_outcome").Scan(&n))
		return n
	}
	before := size()
	return func() int64 { return size() - before }
}

// kafkaBytes counts the bytes that are appended to the example's topics. It adds up their growth between frequent samples,
// because maintenance meanwhile deletes what earlier attacks have written.
func (b *besieged) kafkaBytes(t *testing.T) (end func() int64) {
	cluster, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(b.kafka, ",")...))
	noError(t, err)
	last, err := b.partitionSizes(cluster)
	noError(t, err)
	var appended int64
	var sampling errgroup.Group
	ctx, stop := context.WithCancel(t.Context())
	sampling.Go(func() error {
		defer cluster.Close()
		for ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
			sizes, err := b.partitionSizes(cluster)
			if err != nil {
				return err
			}
			for partition, size := range sizes {
				appended += max(size-last[partition], 0)
			}
			last = sizes
		}
		return nil
	})
	return func() int64 {
		stop()
		noError(t, sampling.Wait())
		return appended
	}
}

// partitionSizes returns the size of each of the example's partitions, on one replica.
func (b *besieged) partitionSizes(cluster *kgo.Client) (map[string]int64, error) {
	response, err := kmsg.NewPtrDescribeLogDirsRequest().RequestWith(context.Background(), cluster)
	if err != nil {
		return nil, err
	}
	partitions := map[string]int64{}
	for _, dir := range response.Dirs {
		for _, topic := range dir.Topics {
			for _, p := range topic.Partitions {
				if strings.Contains(topic.Topic, b.name) {
					partitions[fmt.Sprint(topic.Topic, "/", p.Partition)] = p.Size
				}
			}
		}
	}
	return partitions, nil
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// inParallel calls f with the numbers below n, and returns its first error.
func inParallel(n int, f func(i int) error) error {
	var g errgroup.Group
	g.SetLimit(100)
	for i := range n {
		g.Go(func() error { return f(i) })
	}
	return g.Wait()
}

// connectAs returns a client for an end user. It does not retry, so the scenario sees every failure.
func (b *besieged) connectAs(user string) (*client.Client, error) {
	token := sync.OnceValues(func() (string, error) { return b.tokens.Token(auth.Principal{Name: user}) })
	return client.New(client.Config{Addrs: []string{b.at.GRPC}, Token: token, Attempts: 1})
}

// withstand runs an attack. The attackers are new users, so each starts with all that its limits allow.
func (b *besieged) withstand(t *testing.T, a attack, users int) {
	// The proxy has a connection to the edge for each call of the previous attack, and the edge may still be closing them.
	testkit.Eventually(t, "the edge has recovered", func() error { return b.writeRow(t.Context()) })
	b.rounds++
	attackers, results := make([]*attacker, users), &attackResults{count: map[string]int{}}
	noError(t, inParallel(users, func(i int) (err error) {
		attackers[i], err = b.newAttacker(fmt.Sprint(a.name, "-", users, "-", i), i, a, results)
		return err
	}))
	if a.stored != nil {
		defer watchStore(t, a, results)()
	}
	lasting := *duration
	if users > 1 || a.stored != nil || b.watch != nil { // it takes a while to fill the memory or a store, or to empty a budget
		lasting *= 5
	}
	used := b.observe(t, lasting, attackers)
	t.Logf("attackers got %v", results)
	if n := results.count; len(n)+results.held == 0 || n["Unauthenticated"]+n["Internal"] > 0 {
		t.Errorf("the attack has missed the edge, or has caused internal errors: %v", results.internal)
	}
	if a.hold != nil && results.held < users {
		t.Errorf("only %d subscriptions of %d attackers have worked", results.held, users)
	}
	used.checkBudgets(t, b.idle, a, users)
}

// observe lets the attackers run, if there are any, checks that the platform keeps serving others, and returns what it
// has used.
func (b *besieged) observe(t *testing.T, lasting time.Duration, attackers []*attacker) consumption {
	user, err := b.connectAs(bystander)
	noError(t, err)
	defer user.Close()
	noError(t, b.visit(t.Context(), user))

	measure := b.startMeter(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var running sync.WaitGroup
	subscribe := func() {}
	if b.watch != nil {
		subscribe = b.watch(ctx, t, &running)
	}
	var opened atomic.Int64
	for i, who := range attackers {
		running.Go(func() { who.run(ctx, i, len(attackers), func() { opened.Add(1) }) })
	}
	var visits, lost int
	var slowest, lag time.Duration
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(250 * time.Millisecond) {
			began := time.Now()
			err := b.visit(t.Context(), user)
			visits++
			slowest = max(slowest, time.Since(began))
			if err != nil {
				lost++
			}
			if err != nil && len(attackers) <= 1 {
				t.Errorf("another user has lost a request: %v", err)
			}
		}
	})
	checkRows := func() {
		began := time.Now()
		if err := b.writeRow(ctx); err != nil {
			t.Errorf("no row has reached the database within %v: %v", rowTimeout, err)
		}
		lag = max(lag, time.Since(began))
	}
	// The time starts once the attackers have all that they can get, or a slow machine would face a smaller attack.
	for began := time.Now(); int(opened.Load()) < len(attackers); checkRows() {
		if time.Since(began) > patience {
			t.Errorf("only %d attackers have got an answer to all their subscriptions", opened.Load())
			break
		}
	}
	subscribe()
	began, cpuBefore := time.Now(), cpuTime(t, b.running["edge"])
	during(t, lasting, checkRows)
	edgeLoad := (cpuTime(t, b.running["edge"]) - cpuBefore).Seconds() / time.Since(began).Seconds()
	stop()
	running.Wait()

	used := measure()
	used.edgeLoad = edgeLoad
	for role, limit := range containerMiB {
		if peak := used.peakMiB[role]; peak > limit {
			t.Errorf("the role %s has used %d MiB, but its container has %d", role, peak, limit)
		}
	}
	t.Logf("%d of %d visits failed, slowest %v; rows within %v; MiB %v",
		lost, visits, slowest.Round(time.Millisecond), lag.Round(time.Millisecond), used.peakMiB)
	return used
}

// watchStore measures the store of an attack, and returns the function that checks its growth.
func watchStore(t *testing.T, a attack, results *attackResults) (check func()) {
	const otherTraffic = 1 << 20
	end := a.stored(t)
	return func() {
		grown := end()
		var admitted int64
		for code, n := range results.count {
			if code != "ResourceExhausted" && code != "Canceled" {
				admitted += int64(n)
			}
		}
		t.Logf("%d requests have stored %d KiB", admitted, grown>>10)
		if admitted == 0 || grown <= admitted*a.least || grown > admitted*a.most+otherTraffic {
			t.Errorf("the store has grown by %d bytes, want %d to %d for each request", grown, a.least, a.most)
		}
	}
}

// visit writes an instance, and then reads and lists it.
func (b *besieged) visit(ctx context.Context, user *client.Client) error {
	key, err := b.write(ctx, user)
	if err != nil {
		return fmt.Errorf("write: %w", err)
	}
	reads := edgev1.NewReadServiceClient(user)
	read, err := reads.Read(ctx, &edgev1.ReadRequest{Concern: b.concern, Keys: []string{key}})
	if err != nil || read.GetResults()[0].GetVersion() == 0 {
		return fmt.Errorf("read: %v, %w", read, err)
	}
	page, err := reads.List(ctx, &edgev1.ListRequest{
		Concern: b.concern, Filter: fmt.Sprintf("id = %q", key), Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
	})
	if len(page.GetInstances()) != 1 {
		return fmt.Errorf("list: %v, %w", page, err)
	}
	return nil
}

// writeRow writes an instance as staff, and waits for its row.
func (b *besieged) writeRow(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rowTimeout)
	defer cancel()
	key, err := b.write(ctx, b.staff)
	for found := false; err == nil && !found; {
		time.Sleep(100 * time.Millisecond)
		err = b.db.QueryRow(ctx, "SELECT EXISTS (SELECT FROM "+b.table+" WHERE id = $1)", key).Scan(&found)
	}
	return err
}

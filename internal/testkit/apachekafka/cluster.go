package apachekafka

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// EnvKafka is the environment variable with the host:port of a running Kafka. If it is set, tests
// use it instead of an embedded broker.
const EnvKafka = "RKCY_TEST_KAFKA"

// Config configures an Apache Kafka cluster.
type Config struct {
	// Version is Oldest or Newest. The default is the value of EnvVersion or, if that
	// is unset, Newest.
	Version string
	// DataDir holds the brokers' data and log files. If it is empty, a temporary directory is used,
	// which Close removes.
	DataDir string
	// Addr is the listen address of the first broker as host:port. Port 0 selects a free port. The
	// other brokers and the controllers always use free ports. The default is 127.0.0.1:0.
	Addr string
	// Brokers is the number of processes, each of which is both a broker and a controller. The
	// default is 1.
	Brokers int
	// Growable gives a single broker a dynamic quorum of controllers, so that Cluster.AddBroker works. It needs Kafka 4.2.
	Growable bool
	// HeapMB is the heap size of each broker in MiB. The default is 512.
	HeapMB int
	// Optimize enables the JVM's optimizing compiler, as in production. It occupies a core for the
	// first few minutes, so it is worthwhile only for benchmarks.
	Optimize bool
	// Properties overrides broker settings.
	Properties map[string]string
	// Zones gives each broker a rack of its own; see Zone.
	Zones bool
	// Advertise, if not nil, maps the address on which a broker listens to the one that it gives to clients and to the
	// other brokers, such as that of a proxy. With Zones, the clients are in the zone of the first broker, and reach that
	// one directly. It is called concurrently. It excludes Secure and Growable.
	Advertise func(addr string) (string, error)
	// TopicRules, if not empty, names a file that restricts the settings of new and altered topics. A line is either
	// "SETTING MIN MAX", or "SETTING" to forbid it. The brokers read the file for each request.
	TopicRules string
	// Secure, if not nil, adds listeners with TLS, authentication and ACLs.
	Secure *Secure
	Logger *slog.Logger

	detached bool
}

// Replicated returns the configuration of three brokers for tests that move leaders, but never stop a broker.
func Replicated() Config {
	return Config{Brokers: 3, HeapMB: 384, Properties: map[string]string{
		// Use long timeouts, so that the brokers do not declare each other dead when the machine is busy.
		"broker.session.timeout.ms":            "60000",
		"broker.heartbeat.interval.ms":         "2000",
		"controller.quorum.fetch.timeout.ms":   "30000",
		"controller.quorum.request.timeout.ms": "15000",
		// A follower that fetches from a new leader before that leader is ready backs off for this
		// long, which delays every write.
		"replica.fetch.backoff.ms": "100",
	}}
}

// DefaultTiming returns the properties that restore Kafka's own timing, where that of a test cluster differs.
func DefaultTiming() map[string]string {
	return map[string]string{
		"broker.session.timeout.ms": "9000", "broker.heartbeat.interval.ms": "2000", "group.initial.rebalance.delay.ms": "3000",
	}
}

// RecommendedTiming returns the properties that docs/guide/deployment.md#prepare-kafka recommends.
func RecommendedTiming() map[string]string {
	return map[string]string{
		"broker.session.timeout.ms": "3000", "broker.heartbeat.interval.ms": "500", "replica.fetch.backoff.ms": "100",
		"group.initial.rebalance.delay.ms": "0",
	}
}

// WithDefaults returns c with zero values replaced by their defaults.
func (c Config) WithDefaults() Config {
	c.Version = kafkaVersion(c.Version)
	if c.Addr == "" {
		c.Addr = "127.0.0.1:0"
	}
	if c.Brokers == 0 {
		c.Brokers = 1
	}
	if c.HeapMB == 0 {
		c.HeapMB = 512
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	if err := loopback(c.Addr); err != nil {
		errs = append(errs, err)
	}
	if c.Brokers < 1 {
		errs = append(errs, fmt.Errorf("the number of brokers is %d; at least 1 is required", c.Brokers))
	}
	if c.Growable && c.Brokers > 1 {
		errs = append(errs, fmt.Errorf("a growable cluster starts with one broker, not %d", c.Brokers))
	}
	if c.Advertise != nil && (c.Secure != nil || c.Growable) {
		errs = append(errs, errors.New("a secure or growable cluster cannot advertise other addresses"))
	}
	if c.HeapMB < 128 {
		errs = append(errs, fmt.Errorf("a heap of %d MiB is too small; a broker needs at least 128", c.HeapMB))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	return nil
}

// loopback returns an error unless addr is a valid loopback address.
func loopback(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("address %q: %w", addr, err)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return fmt.Errorf("address %q: port %q is not a number up to 65535", addr, port)
	}
	if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return fmt.Errorf("address %q: development brokers must listen on the loopback interface", addr)
	}
	return nil
}

// Cluster is a running Apache Kafka cluster. It is safe for concurrent use.
type Cluster struct {
	cfg       Config
	temporary bool
	// lock is the lock file of the data directory. The broker processes inherit it.
	lock *os.File

	mu    sync.Mutex
	nodes []*node
}

// Start starts Apache Kafka from its jars, and returns once it serves consumer groups. On
// Linux, the brokers are killed when this process exits for any reason.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	java, err := findJava(ctx)
	if err != nil {
		return nil, err
	}
	jars, err := Jars(ctx, cfg.Version, cfg.Logger)
	if err != nil {
		return nil, err
	}
	k := &Cluster{cfg: cfg}
	if cfg.DataDir == "" {
		k.cfg.DataDir, err = os.MkdirTemp("", "rkcy-kafka-")
		if err != nil {
			return nil, fmt.Errorf("kafka: %w", err)
		}
		k.temporary = true
	} else {
		k.cfg.DataDir, err = filepath.Abs(cfg.DataDir)
		if err != nil {
			return nil, fmt.Errorf("kafka: %w", err)
		}
	}
	k.lock, err = devbroker.LockDir(ctx, k.cfg.DataDir)
	if err != nil {
		return nil, fmt.Errorf("kafka: %w", err)
	}
	// Retry, because another process can take a free port before the broker binds it.
	for attempt := 1; ; attempt++ {
		err = k.start(ctx, java, strings.Join(jars, string(os.PathListSeparator)))
		if err == nil {
			return k, nil
		}
		if ctx.Err() != nil || attempt == 3 || !strings.Contains(err.Error(), "BindException") || !strings.HasSuffix(cfg.Addr, ":0") {
			break
		}
		if err := k.stopAll(); err != nil {
			cfg.Logger.Info("kafka", "stop", err)
		}
	}
	return nil, fmt.Errorf("kafka: %w", errors.Join(err, k.Close()))
}

func (k *Cluster) start(ctx context.Context, java, classpath string) error {
	clusterID, err := k.clusterID()
	if err != nil {
		return err
	}
	if k.cfg.TopicRules != "" {
		if classpath, err = k.addPolicy(ctx, java, classpath); err != nil {
			return err
		}
	}
	free, err := freePorts(4 * k.cfg.Brokers) // two per broker are reserved for Secure
	if err != nil {
		return err
	}
	k.nodes = nil
	var voters []string
	for i := range k.cfg.Brokers {
		n := k.addNode(java, classpath, free[4*i], free[4*i+1])
		if i == 0 && !strings.HasSuffix(k.cfg.Addr, ":0") {
			n.addr = k.cfg.Addr
			if err := devbroker.CheckPortIsFree(ctx, n.addr); err != nil {
				return err
			}
		}
		voters = append(voters, fmt.Sprintf("%d@%s", i+1, n.controller))
	}
	// Format the data directories in parallel. Each takes two seconds, mostly to start the JVM.
	group, gctx := errgroup.WithContext(ctx)
	for _, n := range k.nodes {
		group.Go(func() error {
			more := k.cfg.Properties
			if k.cfg.Secure != nil {
				var err error
				if more, err = k.cfg.Secure.addTo(n, free[4*n.index+2:4*n.index+4], more); err != nil {
					return err
				}
			}
			properties := n.properties(strings.Join(voters, ","), k.cfg.Brokers, more)
			if err := k.cfg.place(n, free[4*n.index+2], properties); err != nil {
				return err
			}
			if k.cfg.Growable {
				k.joinDynamicQuorum(n, properties)
			}
			if err := n.write(properties); err != nil {
				return err
			}
			return n.format(gctx, clusterID)
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	for _, n := range k.nodes {
		if err := n.start(); err != nil {
			return err
		}
	}
	return k.ready(ctx, k.nodes, len(k.nodes))
}

// addNode adds a node that has not been started, with the given addresses for clients and for the controllers.
func (k *Cluster) addNode(java, classpath, addr, controller string) *node {
	i := len(k.nodes)
	n := &node{
		index: i, dir: BrokerDir(k.cfg.DataDir, i), addr: addr, controller: controller,
		java: java, classpath: classpath, heapMB: k.cfg.HeapMB, optimize: k.cfg.Optimize, detached: k.cfg.detached, lock: k.lock,
	}
	k.nodes = append(k.nodes, n)
	return n
}

// ready waits until the cluster has the given number of brokers and serves consumer groups. It
// fails if any of the given nodes exits.
func (k *Cluster) ready(ctx context.Context, nodes []*node, brokers int) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for _, n := range nodes {
		exited := n.exited // capture it now, since a restart replaces the channel
		go func() {
			select {
			case <-exited:
				cancel(fmt.Errorf("broker %d exited: %w", n.index, n.err))
			case <-ctx.Done():
			}
		}()
	}
	var reports []string
	err := probe(ctx, addresses(nodes), brokers)
	if err != nil {
		for _, n := range nodes {
			reports = append(reports, n.report())
		}
		return fmt.Errorf("not ready: %w\n%s", errors.Join(context.Cause(ctx), err), strings.Join(reports, "\n"))
	}
	return nil
}

// probe retries until a metadata request and a group coordinator request both succeed.
func probe(ctx context.Context, bootstrap string, brokers int) error {
	cfg := kafka.Config{Bootstrap: bootstrap, ClientID: "devbroker"} // no logger, since early failures are expected
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		return err
	}
	defer admin.Close()
	for {
		once, cancel := context.WithTimeout(ctx, time.Second)
		n, err := admin.Brokers(once)
		if err == nil && n >= brokers {
			_, err = admin.GroupOffsets(once, "devbroker.ready", []logrecord.TopicPartition{{Topic: "devbroker.ready"}})
			if err == nil {
				cancel()
				break
			}
		}
		<-pause(once, 100*time.Millisecond)
		cancel()
		if ctx.Err() != nil {
			return errors.Join(ctx.Err(), err)
		}
	}
	return nil
}

// pause returns a channel that is closed after d or when ctx ends.
func pause(ctx context.Context, d time.Duration) <-chan struct{} {
	ctx, cancel := context.WithTimeout(ctx, d)
	context.AfterFunc(ctx, cancel)
	return ctx.Done()
}

func addresses(nodes []*node) string {
	var out []string
	for _, n := range nodes {
		out = append(out, n.addr)
	}
	return strings.Join(out, ",")
}

// clusterID returns the cluster id stored in the data directory, creating it if necessary.
func (k *Cluster) clusterID() (string, error) {
	if err := os.MkdirAll(k.cfg.DataDir, 0o750); err != nil {
		return "", err
	}
	file := filepath.Join(k.cfg.DataDir, "cluster-id")
	if id, err := os.ReadFile(file); err == nil && len(id) > 0 {
		return string(id), nil
	}
	var raw [16]byte
	_, _ = rand.Read(raw[:]) // never fails
	id := base64.RawURLEncoding.EncodeToString(raw[:])
	if strings.HasPrefix(id, "-") { // the Kafka tools would take it for a command-line option
		id = "A" + id[1:]
	}
	return id, os.WriteFile(file, []byte(id), 0o600)
}

// freePorts returns n distinct loopback addresses that are currently unused.
func freePorts(n int) ([]string, error) {
	var out []string
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer func() { _ = l.Close() }()
		out = append(out, l.Addr().String())
	}
	return out, nil
}

// Bootstrap returns the addresses of all brokers.
func (k *Cluster) Bootstrap() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return addresses(k.nodes)
}

// versionLine matches the line that a broker logs at the end of its start.
var versionLine = regexp.MustCompile(`Kafka version: (\S+)`)

// Version returns the version that the first broker logged at its latest start. Call it soon after
// the start, because the log file is rotated.
func (k *Cluster) Version(ctx context.Context) (string, error) {
	k.mu.Lock()
	file := k.nodes[0].serverLog()
	k.mu.Unlock()
	for ctx.Err() == nil {
		text, err := os.ReadFile(file)
		if err != nil {
			return "", fmt.Errorf("kafka: %w", err)
		}
		if found := versionLine.FindAllSubmatch(text, -1); found != nil {
			return string(found[len(found)-1][1]), nil
		}
		<-pause(ctx, 100*time.Millisecond)
	}
	return "", fmt.Errorf("kafka: %s names no version: %w", file, ctx.Err())
}

// DataDir returns the directory that holds the brokers' data and log files.
func (k *Cluster) DataDir() string { return k.cfg.DataDir }

// Close shuts down the brokers, and removes the data directory if it is temporary.
func (k *Cluster) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := k.stopAll()
	_ = k.lock.Close() // closing twice is harmless
	if k.temporary {
		err = errors.Join(err, os.RemoveAll(k.cfg.DataDir))
	}
	if err != nil {
		return fmt.Errorf("kafka: close: %w", err)
	}
	return nil
}

// stopGrace limits the time for a broker's clean shutdown. The last brokers of a cluster have no
// peer to hand over to, and would otherwise keep waiting.
const stopGrace = 20 * time.Second

func (k *Cluster) stopAll() error {
	var group errgroup.Group
	for _, n := range k.nodes {
		group.Go(func() error {
			if len(k.nodes) == 1 {
				return n.stop(stopGrace)
			}
			// A clean shutdown can hang once the controller quorum is lost.
			if err := n.stop(stopGrace / 4); err != nil {
				k.cfg.Logger.Info("kafka", "stop", err)
			}
			return nil
		})
	}
	return group.Wait()
}

// PID returns the process id of broker i.
func (k *Cluster) PID(i int) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.nodes[i].pid
}

// ActiveController returns the index of the broker that is the active controller. The metadata cannot tell, because it
// names a random broker.
func (k *Cluster) ActiveController(ctx context.Context) (int, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(k.Bootstrap(), ",")...))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	request := kmsg.NewPtrDescribeQuorumRequest()
	request.Topics = []kmsg.DescribeQuorumRequestTopic{
		{Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{Partition: 0}}},
	}
	quorum, err := request.RequestWith(ctx, client)
	if err != nil {
		return 0, fmt.Errorf("kafka: describe the quorum: %w", err)
	}
	if len(quorum.Topics) != 1 || len(quorum.Topics[0].Partitions) != 1 || quorum.Topics[0].Partitions[0].LeaderID < 1 {
		return 0, fmt.Errorf("kafka: the quorum has no leader: %+v", quorum)
	}
	return int(quorum.Topics[0].Partitions[0].LeaderID) - 1, nil
}

// KillBroker kills broker i (SIGKILL).
func (k *Cluster) KillBroker(i int) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.nodes[i].kill()
}

// StopBroker shuts broker i down in order (SIGTERM).
func (k *Cluster) StopBroker(i int) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.nodes[i].stop(3 * stopGrace)
}

// StartBroker restarts broker i at the same address, and waits until it has joined the cluster.
func (k *Cluster) StartBroker(ctx context.Context, i int) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := k.nodes[i]
	if n.running() {
		return nil
	}
	if err := devbroker.CheckPortIsFree(ctx, n.addr); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	if err := n.start(); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	running := 0
	for _, n := range k.nodes {
		if n.running() {
			running++
		}
	}
	if err := k.ready(ctx, []*node{n}, running); err != nil {
		return fmt.Errorf("kafka: broker %d: %w", i, err)
	}
	return nil
}

// PauseBroker freezes broker i (SIGSTOP) until ResumeBroker.
func (k *Cluster) PauseBroker(i int) error { return k.freeze(i, true) }

// ResumeBroker resumes a paused broker (SIGCONT).
func (k *Cluster) ResumeBroker(i int) error { return k.freeze(i, false) }

func (k *Cluster) freeze(i int, on bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := syscall.SIGCONT
	if on {
		s = syscall.SIGSTOP
	}
	if err := k.nodes[i].signal(s); err != nil {
		return err
	}
	k.nodes[i].paused = on
	return nil
}

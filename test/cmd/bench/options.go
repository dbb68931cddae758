package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// options configures a run. It is stored with the result.
type options struct {
	Workloads     []string      `json:"workloads"`
	Brokers       []string      `json:"brokers"`
	InFlight      []int         `json:"in_flight"`
	Duration      time.Duration `json:"duration_ns"`
	Warm          time.Duration `json:"warm_ns"`
	BrokerWarm    time.Duration `json:"broker_warm_ns"`
	Rounds        int           `json:"rounds"`
	Seed          uint64        `json:"seed"`
	Characters    int           `json:"characters"`
	Partitions    int           `json:"partitions"`
	Workers       int           `json:"workers"`
	LogOnly       bool          `json:"log_only,omitempty"`
	Conns         int           `json:"pgx_connections"`
	CacheBytes    int64         `json:"cache_bytes"`
	Changes       int           `json:"storage_changes"`
	Takeover      int           `json:"takeover_instances"`
	KeyedRequests int           `json:"keyed_requests"`
	OpaqueKeys    bool          `json:"opaque_keys,omitempty"`
	Quick         bool          `json:"quick"`
	scalingSizes
	// Bursts names the bursts of the "sale" workload, and Buyers is the size of each.
	Bursts []string `json:"bursts,omitempty"`
	Buyers int      `json:"buyers,omitempty"`
	// Phase is the duration of each phase of the "database" workload, in which PostgreSQL is healthy, then slow,
	// then down, and then healthy again.
	Phase time.Duration `json:"phase_ns"`
	// Hold is the duration of the "hold" workload.
	Hold time.Duration `json:"hold_ns,omitempty"`
	// Kafka holds librdkafka settings for the node and the load generator.
	Kafka map[string]string `json:"kafka_settings,omitempty"`

	paths paths
}

// scalingSizes lists the numbers of instances, partitions and transaction steps that the scaling workloads measure.
type scalingSizes struct {
	Instances       []int `json:"instances"`
	PartitionCounts []int `json:"partition_counts"`
	Steps           []int `json:"steps"`
}

// paths names the files and directories that a run writes. They are not part of the result.
type paths struct {
	out, dataDir, plot     string
	cpuProfile, memProfile string
}

// The workloads that run on a deployment.
const (
	wlService    = "service"
	wlCeiling    = "ceiling"
	wlHold       = "hold"
	wlOverload   = "overload"
	wlIdle       = "idle"
	wlScaleOut   = "scale-out"
	wlPublished  = "published"
	wlLatency    = "latency"
	wlScale      = "scale"
	wlColocation = "colocation"
	wlFailover   = "failover"
	wlMisses     = "misses"
	wlTPCC       = "tpcc"
	wlExchange   = "exchange"
	wlReplicated = "replicated"
	wlBytes      = "bytes"
	wlBacklog    = "backlog"
	wlMemory     = "memory"
	wlRules      = "rules"
	wlSale       = "sale"
	// These two add the delay of a network to each round trip to the database and the broker.
	wlDelayedSale   = "delayed-sale"
	wlDelayedTrades = "delayed-trades"
)

// The workloads that measure one component.
const (
	wlPgx   = "pgx"
	wlTrade = "trade"
	wlHot   = "hot"
	wlFund  = "fund"
	wlRead  = "read"
	wlSaga  = "saga"
	wlSteps = "steps"
	// wlDirect is the workload of direct reads. Selecting it measures both single-key and batched reads. The
	// results of the batched reads are reported under the name wlDirectBatch.
	wlDirect      = "direct"
	wlDirectBatch = "direct batched"
	// Each of the following workloads creates its own platform.
	wlPartitions = "partitions"
	wlInstances  = "instances"
	wlDatabase   = "database"
	wlTelemetry  = "telemetry"
	wlHistory    = "history"
	wlKeys       = "keys"
	wlKeyVolume  = "key-volume"
	wlSnapshot   = "snapshot"
	wlStorage    = "storage"
	wlLag        = "lag"
	wlTakeover   = "takeover"
	wlProcesses  = "processes"
	wlTunnel     = "tunnel"
	wlPush       = "push"
	wlLive       = "live"
)

const (
	brokerKafka    = "kafka"
	brokerEmbedded = "embedded"
)

func defaultWorkloads() []string {
	return []string{
		wlHold, wlService, wlCeiling, wlPublished, wlLatency, wlOverload, wlIdle, wlScale, wlScaleOut, wlColocation,
		wlFailover, wlMisses, wlTPCC, wlExchange, wlReplicated, wlSale, wlDelayedSale, wlDelayedTrades,
		wlBacklog, wlPgx, wlDirect, wlDatabase, wlStorage, wlLag,
	}
}

func knownWorkloads() []string {
	return append(defaultWorkloads(), wlTrade, wlHot, wlFund, wlRead, wlSaga, wlSteps, wlPartitions, wlInstances,
		wlRules, wlBytes, wlMemory,
		wlTelemetry, wlHistory, wlKeys, wlKeyVolume, wlSnapshot, wlTakeover, wlProcesses, wlTunnel, wlPush, wlLive)
}

// The "hot" workload measures contention: hotInFlight callers trade among only hotCharacters
// characters.
const (
	hotCharacters = 10
	hotInFlight   = 64
)

func parseOptions(args []string) (options, error) {
	var o options
	var workloads, brokers, inFlight, settings, instances, partitionCounts, steps, burstList string
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.BoolVar(&o.Quick, "quick", false, "run a smoke test, with shorter measurements and less data")
	f.StringVar(&workloads, "workloads", strings.Join(defaultWorkloads(), ","),
		"comma-separated workloads to run, out of "+strings.Join(knownWorkloads(), ", "))
	f.StringVar(&brokers, "brokers", brokerKafka,
		"which broker to run the benchmark against: kafka (Apache Kafka), embedded (the development broker) or both")
	f.StringVar(&inFlight, "in-flight", "1,64,512",
		"comma-separated numbers of concurrent callers to compare; each caller sends one request at a time")
	f.DurationVar(&o.Duration, "duration", 0, "duration of each measurement (default 4s, or 1s with -quick)")
	f.DurationVar(&o.Warm, "warm", 0, "how long to run the workload before each measurement starts (default 1s, or 0.5s with -quick)")
	f.DurationVar(&o.BrokerWarm, "broker-warm", 0,
		"how long to put load on Apache Kafka before the first measurement, to warm up its JVM (default 1m, or 8s with -quick)")
	f.IntVar(&o.Rounds, "rounds", 0, "how many times the two sides of a ratio are measured in turn (default 3, or 1 with -quick)")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed")
	f.IntVar(&o.Characters, "characters", 1000, "number of game characters to create")
	f.IntVar(&o.Partitions, "partitions", 0,
		"number of partitions per Concern (default 1, as in the platform, or 4 where several workers are measured)")
	f.IntVar(&o.Workers, "workers", 1, "number of workers in each processor")
	f.BoolVar(&o.LogOnly, "log-only", false, "submit transactions through Kafka instead of sending them directly to the processor")
	f.IntVar(&o.Conns, "pgx-connections", 32,
		"maximum number of database connections for the baseline measurements, which use PostgreSQL directly through pgx")
	f.Int64Var(&o.CacheBytes, "cache", 256<<20, "size of the processor's cache in bytes")
	f.IntVar(&o.Changes, "changes", 0, "total number of changes that the \"storage\" workload writes to the database; "+
		"each instance gets two. \"backlog\" makes a quarter as many trades (default 400000, or 60000 with -quick)")
	f.IntVar(&o.Takeover, "takeover", 0,
		"number of instances in the \"failover\" and \"takeover\" workloads (default 1000000, or 100000 with -quick)")
	f.IntVar(&o.KeyedRequests, "keyed-requests", 0,
		"number of requests with idempotency keys that the \"key-volume\" workload sends (default 2000000, or 50000 with -quick)")
	f.BoolVar(&o.OpaqueKeys, "opaque-keys", false,
		"use random UUIDs (version 4) as idempotency keys instead of time-ordered UUIDs (version 7)")
	f.StringVar(&instances, "instances", "", "comma-separated database sizes to compare, as numbers of instances; each size "+
		"is measured with a 1 MiB processor cache (default \"1000,100000,1000000,5000000\", or \"1000,20000\" with -quick)")
	f.StringVar(&partitionCounts, "partition-counts", "4,64", "comma-separated partition counts to compare")
	f.StringVar(&steps, "steps", "1,2,4,8,16", "comma-separated numbers of steps per transaction to compare")
	f.DurationVar(&o.Phase, "phase", 0, "duration of each phase of the \"database\" workload, "+
		"which measures response times before, during and after a database failure (default 8s, or 3s with -quick)")
	f.DurationVar(&o.Hold, "hold", 0, "duration of the \"hold\" workload (default 5m, or 5s with -quick)")
	f.StringVar(&burstList, "bursts", strings.Join(burstNames(), ","),
		"comma-separated bursts of the \"sale\" and \"delayed-sale\" workloads")
	f.IntVar(&o.Buyers, "buyers", 0,
		"number of buyers in a burst, of whom every 20th sends three requests (default 2000, or 200 with -quick)")
	f.StringVar(&o.paths.plot, "plot", "",
		"SVG file in which to plot the response times during a database failure (default: database.svg next to the result file)")
	f.StringVar(&settings, "kafka-settings", "", "comma-separated librdkafka settings (name=value) for the platform "+
		"process and the load generator; they do not apply to the ceiling")
	f.StringVar(&o.paths.out, "out", "build/bench", "directory in which to write the results")
	f.StringVar(&o.paths.dataDir, "data-dir", "",
		"directory in which the brokers and databases keep their data (default: a temporary directory)")
	f.StringVar(&o.paths.cpuProfile, "cpuprofile", "",
		"write CPU profiles of the platform process and the load generator to this directory")
	f.StringVar(&o.paths.memProfile, "memprofile", "", "write allocation profiles of the platform process to this "+
		"directory, before and after each measurement; compare them with \"go tool pprof -base\"")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	setDefault := func(d *time.Duration, full, quick time.Duration) {
		if *d == 0 {
			*d = full
			if o.Quick {
				*d = quick
			}
		}
	}
	setDefault(&o.Duration, 4*time.Second, time.Second)
	setDefault(&o.Warm, time.Second, 500*time.Millisecond)
	setDefault(&o.BrokerWarm, time.Minute, 8*time.Second)
	setDefault(&o.Hold, 5*time.Minute, 5*time.Second)
	if o.Rounds <= 0 {
		o.Rounds = choose(o.Quick, 1, 3)
	}
	if o.Changes == 0 {
		o.Changes = choose(o.Quick, 60_000, 400_000)
	}
	if o.Takeover == 0 {
		o.Takeover = choose(o.Quick, 100_000, 1_000_000)
	}
	if o.KeyedRequests <= 0 {
		o.KeyedRequests = choose(o.Quick, 50_000, 2_000_000)
	}
	if o.Buyers <= 0 {
		o.Buyers = choose(o.Quick, 200, 2000)
	}
	var faults []error
	if f.NArg() > 0 {
		faults = append(faults, fmt.Errorf("unknown argument %q; bench --help lists the flags", f.Arg(0)))
	}
	for w := range strings.SplitSeq(workloads, ",") {
		if !slices.Contains(knownWorkloads(), w) {
			faults = append(faults, fmt.Errorf("unknown workload %q; choose from %s", w, strings.Join(knownWorkloads(), ", ")))
		}
		o.Workloads = append(o.Workloads, w)
	}
	for b := range strings.SplitSeq(burstList, ",") {
		if !slices.Contains(burstNames(), b) {
			faults = append(faults, fmt.Errorf("unknown burst %q; choose from %s", b, strings.Join(burstNames(), ", ")))
		}
		o.Bursts = append(o.Bursts, b)
	}
	switch brokers {
	case "both":
		o.Brokers = []string{brokerKafka, brokerEmbedded}
	case brokerKafka, brokerEmbedded:
		o.Brokers = []string{brokers}
	default:
		faults = append(faults, fmt.Errorf("-brokers is %q; use kafka, embedded or both", brokers))
	}
	setDefault(&o.Phase, 8*time.Second, 3*time.Second)
	if instances == "" {
		instances = choose(o.Quick, "1000,20000", "1000,100000,1000000,5000000")
	}
	if o.paths.plot == "" {
		o.paths.plot = filepath.Join(o.paths.out, "database.svg")
	}
	for _, list := range []struct {
		flag, text string
		into       *[]int
	}{
		{"in-flight", inFlight, &o.InFlight}, {"instances", instances, &o.Instances},
		{"partition-counts", partitionCounts, &o.PartitionCounts}, {"steps", steps, &o.Steps},
	} {
		for text := range strings.SplitSeq(list.text, ",") {
			n, err := strconv.Atoi(text)
			if err != nil || n < 1 {
				faults = append(faults, fmt.Errorf("%s: %q is not a positive number", list.flag, text))
			}
			*list.into = append(*list.into, n)
		}
	}
	if slices.Max(o.Steps)*stepsInFlight > o.Characters {
		faults = append(faults, fmt.Errorf("-characters %d is too low for %d concurrent transactions of %d steps; raise it or lower -steps",
			o.Characters, stepsInFlight, slices.Max(o.Steps)))
	}
	if !slices.IsSorted(o.Instances) || slices.Min(o.Instances) < hotInstances {
		faults = append(faults, fmt.Errorf("-instances must list sizes in ascending order, each at least %d", hotInstances))
	}
	for text := range strings.SplitSeq(settings, ",") {
		name, value, ok := strings.Cut(text, "=")
		switch {
		case text == "":
		case !ok:
			faults = append(faults, fmt.Errorf("-kafka-settings: %q must have the form name=value", text))
		case o.Kafka == nil:
			o.Kafka = map[string]string{name: value}
		default:
			o.Kafka[name] = value
		}
	}
	if o.Characters < hotCharacters || o.Partitions < 0 || o.Workers < 1 || o.Conns < 1 || o.Changes < 2 || o.Takeover < 1 {
		faults = append(faults, fmt.Errorf("-characters must be at least %d, -changes at least 2, "+
			"-partitions at least 0, and -workers, -pgx-connections and -takeover at least 1", hotCharacters))
	}
	if o.Workers > o.partitionsFor(o.Workers) {
		faults = append(faults, fmt.Errorf("-workers %d exceeds -partitions %d; each worker needs at least one partition",
			o.Workers, o.partitionsFor(o.Workers)))
	}
	for _, dir := range []string{o.paths.cpuProfile, o.paths.memProfile, o.paths.out} {
		if dir != "" {
			faults = append(faults, os.MkdirAll(dir, 0o750))
		}
	}
	return o, errors.Join(faults...)
}

func choose[T any](cond bool, yes, no T) T {
	if cond {
		return yes
	}
	return no
}

func (o options) has(workload string) bool { return slices.Contains(o.Workloads, workload) }

// sharedPartitions is the default number of partitions of a platform that has several workers.
const sharedPartitions = 4

// partitionsFor returns the number of partitions of a platform with the given number of workers.
func (o options) partitionsFor(workers int) int {
	if workers == 1 {
		return cmp.Or(o.Partitions, int(platformv1.Default_Concern_Partitions))
	}
	return max(cmp.Or(o.Partitions, sharedPartitions), 2)
}

package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// options configures a run. It is stored with the result.
type options struct {
	Workloads     []string      `json:"workloads"`
	Brokers       []string      `json:"brokers"`
	InFlight      []int         `json:"in_flight"`
	Duration      time.Duration `json:"duration_ns"`
	Warm          time.Duration `json:"warm_ns"`
	BrokerWarm    time.Duration `json:"broker_warm_ns"`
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
	// Instances, PartitionCounts and Steps list the numbers of instances, partitions and
	// transaction steps that the scaling workloads measure.
	Instances       []int `json:"instances"`
	PartitionCounts []int `json:"partition_counts"`
	Steps           []int `json:"steps"`
	// Phase is the duration of each phase of the database workload.
	Phase time.Duration `json:"phase_ns"`
	// Kafka holds librdkafka settings for the node and the load generator.
	Kafka map[string]string `json:"kafka_settings,omitempty"`

	paths paths
}

// paths names the files and directories that a run writes. They are not part of the result.
type paths struct {
	out, dataDir, plot     string
	cpuProfile, memProfile string
}

// The available workloads.
const (
	wlPgx   = "pgx"
	wlFloor = "bare commit"
	wlTrade = "trade"
	wlHot   = "hot"
	wlFund  = "fund"
	wlRead  = "read"
	wlGRPC  = "grpc"
	wlSaga  = "saga"
	wlSteps = "steps"
	// Selecting wlDirect also runs batched direct reads, whose results are reported as
	// wlDirectBatch.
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
	wlTakeover   = "takeover"
	wlProcesses  = "processes"
	wlTunnel     = "tunnel"
	wlPush       = "push"
)

const (
	brokerKafka    = "kafka"
	brokerEmbedded = "embedded"
)

func knownWorkloads() []string {
	return []string{wlPgx, wlFloor, wlTrade, wlHot, wlFund, wlRead, wlDirect, wlGRPC, wlSaga, wlSteps, wlPartitions, wlInstances, wlDatabase, wlTelemetry, wlHistory, wlKeys, wlKeyVolume, wlSnapshot, wlStorage, wlTakeover, wlProcesses, wlTunnel, wlPush}
}

// The "hot" workload measures contention: hotInFlight callers trade among only hotCharacters
// characters.
const (
	hotCharacters = 10
	hotInFlight   = 64
)

func parseOptions(args []string) (options, error) {
	var o options
	var workloads, brokers, inFlight, settings, instances, partitionCounts, steps string
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.BoolVar(&o.Quick, "quick", false, "run a two-minute smoke test with small counts")
	f.StringVar(&workloads, "workloads", strings.Join(knownWorkloads(), ","), "comma-separated workloads to run")
	f.StringVar(&brokers, "brokers", "both", "brokers to measure: kafka, embedded or both")
	f.StringVar(&inFlight, "in-flight", "1,64,512", "comma-separated numbers of concurrent callers to compare; each caller sends one request at a time")
	f.DurationVar(&o.Duration, "duration", 0, "duration of each measurement (default 6s, quick 1s)")
	f.DurationVar(&o.Warm, "warm", 0, "warm-up before each measurement (default 2s, quick 0.5s)")
	f.DurationVar(&o.BrokerWarm, "broker-warm", 0, "warm-up of Apache Kafka before the first measurement (default 1m, quick 8s)")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed")
	f.IntVar(&o.Characters, "characters", 1000, "number of game characters to create")
	f.IntVar(&o.Partitions, "partitions", 4, "partitions per topic")
	f.IntVar(&o.Workers, "workers", 1, "workers per processor")
	f.BoolVar(&o.LogOnly, "log-only", false, "send each transaction's first visit through Kafka instead of directly to its processor")
	f.IntVar(&o.Conns, "pgx-connections", 32, "maximum pool size of the pgx baselines")
	f.Int64Var(&o.CacheBytes, "cache", 256<<20, "size of the processor's cache in bytes")
	f.IntVar(&o.Changes, "changes", 0, "number of changes that the storage workload writes, two per instance (default 400000, quick 60000)")
	f.IntVar(&o.Takeover, "takeover", 0, "number of instances, not yet in the database, that the takeover workload restores from the log (default 1000000, quick 100000)")
	f.IntVar(&o.KeyedRequests, "keyed-requests", 0, "number of requests that the key-volume workload sends (default 2000000, quick 50000)")
	f.BoolVar(&o.OpaqueKeys, "opaque-keys", false, "send UUIDv4 instead of UUIDv7 as idempotency keys")
	f.StringVar(&instances, "instances", "", "comma-separated database sizes to compare, in instances; each is measured with a 1 MiB cache (default 1000,100000,1000000,5000000, quick 1000,20000)")
	f.StringVar(&partitionCounts, "partition-counts", "4,64", "comma-separated partition counts to compare")
	f.StringVar(&steps, "steps", "1,2,4,8,16", "comma-separated transaction sizes to compare, in steps")
	f.DurationVar(&o.Phase, "phase", 0, "duration of each phase of the database workload (default 8s, quick 3s)")
	f.StringVar(&o.paths.plot, "plot", "", "file for the plot of response times while the database fails (default: database.svg next to the result)")
	f.StringVar(&settings, "kafka-settings", "", "librdkafka settings for the node and the load generator, as name=value,… (not applied to the bare commit baseline)")
	f.StringVar(&o.paths.out, "out", "build/bench", "directory in which to write the results")
	f.StringVar(&o.paths.dataDir, "data-dir", "", "directory for brokers and databases (default: a temporary one)")
	f.StringVar(&o.paths.cpuProfile, "cpuprofile", "", "directory for CPU profiles of the node and the load generator")
	f.StringVar(&o.paths.memProfile, "memprofile", "", "directory for the node's allocation profiles, before and after each measurement (go tool pprof -base)")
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
	setDefault(&o.Duration, 6*time.Second, time.Second)
	setDefault(&o.Warm, 2*time.Second, 500*time.Millisecond)
	setDefault(&o.BrokerWarm, time.Minute, 8*time.Second)
	if o.Changes == 0 {
		o.Changes = choose(o.Quick, 60_000, 400_000)
	}
	if o.Takeover == 0 {
		o.Takeover = choose(o.Quick, 100_000, 1_000_000)
	}
	if o.KeyedRequests <= 0 {
		o.KeyedRequests = choose(o.Quick, 50_000, 2_000_000)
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
	}{{"in-flight", inFlight, &o.InFlight}, {"instances", instances, &o.Instances}, {"partition-counts", partitionCounts, &o.PartitionCounts}, {"steps", steps, &o.Steps}} {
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
	if o.Characters < hotCharacters || o.Partitions < 2 || o.Workers < 1 || o.Conns < 1 || o.Changes < 2 || o.Takeover < 1 {
		faults = append(faults, fmt.Errorf("-characters must be at least %d, -partitions and -changes at least 2, "+
			"and -workers, -pgx-connections and -takeover at least 1", hotCharacters))
	}
	if o.Workers > o.Partitions {
		faults = append(faults, fmt.Errorf("-workers %d exceeds -partitions %d; each worker needs at least one partition",
			o.Workers, o.Partitions))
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

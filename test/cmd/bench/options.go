package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// options configures a run. It is stored with the result.
type options struct {
	Workloads  []string      `json:"workloads"`
	Brokers    []string      `json:"brokers"`
	InFlight   []int         `json:"in_flight"`
	Duration   time.Duration `json:"duration_ns"`
	Warm       time.Duration `json:"warm_ns"`
	BrokerWarm time.Duration `json:"broker_warm_ns"`
	Rounds     int           `json:"rounds"`
	Seed       uint64        `json:"seed"`
	Characters int           `json:"characters"`
	Partitions int           `json:"partitions"`
	Conns      int           `json:"pgx_connections"`
	CacheBytes int64         `json:"cache_bytes"`
	Quick      bool          `json:"quick"`
	// Bursts names the bursts of the "sale" workload, and Buyers is the size of each.
	Bursts []string `json:"bursts,omitempty"`
	Buyers int      `json:"buyers,omitempty"`
	// Phase is the duration of each phase of the "database" workload, in which PostgreSQL is healthy, then slow,
	// then down, and then healthy again.
	Phase time.Duration `json:"phase_ns"`
	// Hold is the duration of the "hold" workload.
	Hold time.Duration `json:"hold_ns,omitempty"`
	// Kafka holds librdkafka settings for the nodes.
	Kafka map[string]string `json:"kafka_settings,omitempty"`

	paths paths
}

// paths names the files and directories that a run writes. They are not part of the result.
type paths struct {
	out, dataDir           string
	cpuProfile, memProfile string
}

// The workloads.
const (
	wlService    = "service"
	wlOverload   = "overload"
	wlColocation = "colocation"
	wlFailover   = "failover"
	wlTPCC       = "tpcc"
	wlSale       = "sale"
	wlBytes      = "bytes"
	wlDatabase   = "database"
	wlHold       = "hold"
)

func knownWorkloads() []string {
	return []string{wlService, wlOverload, wlColocation, wlFailover, wlTPCC, wlSale, wlBytes, wlDatabase, wlHold}
}

const (
	brokerKafka    = "kafka"
	brokerEmbedded = "embedded"
)

const (
	// scaleInFlight is the number of callers of a full load.
	scaleInFlight = 512
	// hotInFlight is the number of callers of a moderate load, such as a warm-up.
	hotInFlight = 64
)

func parseOptions(args []string) (options, error) {
	var o options
	var workloads, brokers, inFlight, settings, burstList string
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.BoolVar(&o.Quick, "quick", false, "run a smoke test, with shorter measurements and less data")
	f.StringVar(&workloads, "workloads", strings.Join(knownWorkloads(), ","), "comma-separated workloads to run")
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
	f.IntVar(&o.Conns, "pgx-connections", 32,
		"maximum number of database connections for the baseline measurements, which use PostgreSQL directly through pgx")
	f.Int64Var(&o.CacheBytes, "cache", 256<<20, "size of the processor's cache in bytes")
	f.DurationVar(&o.Phase, "phase", 0, "duration of each phase of the \"database\" workload, "+
		"which measures response times before, during and after a database failure (default 8s, or 3s with -quick)")
	f.DurationVar(&o.Hold, "hold", 0, "duration of the \"hold\" workload (default 5m, or 5s with -quick)")
	f.StringVar(&burstList, "bursts", strings.Join(burstNames(), ","),
		"comma-separated bursts of the \"sale\" workload")
	f.IntVar(&o.Buyers, "buyers", 0,
		"number of buyers in a burst, of whom every 20th sends three requests (default 2000, or 200 with -quick)")
	f.StringVar(&settings, "kafka-settings", "", "comma-separated librdkafka settings (name=value) for the platform")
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
	for text := range strings.SplitSeq(inFlight, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			faults = append(faults, fmt.Errorf("-in-flight: %q is not a positive number", text))
		}
		o.InFlight = append(o.InFlight, n)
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
	if o.Characters < 2 || o.Partitions < 0 || o.Conns < 1 {
		faults = append(faults, errors.New("-characters must be at least 2, -partitions at least 0, and -pgx-connections at least 1"))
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

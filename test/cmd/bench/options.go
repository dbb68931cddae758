package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// options configures a run. It is stored with the result.
type options struct {
	Workloads []string `json:"workloads"`
	Broker    string   `json:"broker"`
	// Duration is the length of a round of the main comparison. The other measurements are derived from it.
	Duration   time.Duration `json:"duration_ns"`
	Warm       time.Duration `json:"warm_ns"`
	BrokerWarm time.Duration `json:"broker_warm_ns"`
	Rounds     int           `json:"rounds"`
	Seed       uint64        `json:"seed"`
	// Rows is the number of rows of the main comparison. No other workload has more.
	Rows       int   `json:"rows"`
	Partitions int   `json:"partitions"`
	CacheBytes int64 `json:"cache_bytes"`
	Quick      bool  `json:"quick"`
	// Bursts names the bursts of the "sale" workload, and Buyers is the size of each.
	Bursts []string `json:"bursts,omitempty"`
	Buyers int      `json:"buyers,omitempty"`
	// Kafka holds librdkafka settings for the nodes.
	Kafka map[string]string `json:"kafka_settings,omitempty"`

	paths paths
}

// brief returns the length of a measurement whose result settles quickly.
func (o options) brief() time.Duration { return max(o.Duration/6, time.Second) }

// fewRows returns the number of rows of the workloads that do not measure the database.
func (o options) fewRows() int { return min(o.Rows, 10_000) }

// paths names the files and directories that a run writes. They are not part of the result.
type paths struct {
	out, dataDir           string
	cpuProfile, memProfile string
}

// The workloads.
const (
	wlZones      = "zones"
	wlTrades     = "trades"
	wlHTTP       = "http"
	wlReads      = "reads"
	wlTPCC       = "tpcc"
	wlSale       = "sale"
	wlOverload   = "overload"
	wlColocation = "colocation"
	wlBytes      = "bytes"
	wlFailover   = "failover"
	wlCosts      = "costs"
)

func knownWorkloads() []string {
	return []string{wlZones, wlTrades, wlHTTP, wlReads, wlTPCC, wlSale, wlOverload, wlColocation, wlBytes, wlFailover, wlCosts}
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
	var workloads, settings, burstList string
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.BoolVar(&o.Quick, "quick", false, "run a smoke test, with shorter measurements and less data")
	f.StringVar(&workloads, "workloads", strings.Join(knownWorkloads(), ","), "comma-separated workloads to run")
	f.StringVar(&o.Broker, "broker", brokerKafka, "the broker to use: kafka (Apache Kafka) or embedded (the development broker)")
	f.DurationVar(&o.Duration, "duration", 0,
		"duration of a round of trades; TPC-C takes four times as long, and most others a half to a tenth (default 30s, or 2s with -quick)")
	f.DurationVar(&o.Warm, "warm", 0, "how long to run the workload before each measurement starts (default 1s, or 0.5s with -quick)")
	f.DurationVar(&o.BrokerWarm, "broker-warm", 0,
		"how long to put load on Apache Kafka before the first measurement, to warm up its JVM (default 1m, or 8s with -quick)")
	f.IntVar(&o.Rounds, "rounds", 0, "how many times the two sides of a ratio are measured in turn (default 3, or 1 with -quick)")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed")
	f.IntVar(&o.Rows, "rows", 0, "number of game characters that trade (default 300000, or 5000 with -quick)")
	f.IntVar(&o.Partitions, "partitions", 0,
		"number of partitions per Concern (default 1, as in the platform, or 4 where several workers are measured)")
	f.Int64Var(&o.CacheBytes, "cache", 256<<20, "size of the processor's cache in bytes")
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
	setDefault(&o.Duration, 30*time.Second, 2*time.Second)
	setDefault(&o.Warm, time.Second, 500*time.Millisecond)
	setDefault(&o.BrokerWarm, time.Minute, 8*time.Second)
	o.Rows = cmp.Or(o.Rows, choose(o.Quick, 5000, 300_000))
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
	if o.Broker != brokerKafka && o.Broker != brokerEmbedded {
		faults = append(faults, fmt.Errorf("-broker is %q; use kafka or embedded", o.Broker))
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
	if o.Rows < 2 || o.Partitions < 0 {
		faults = append(faults, errors.New("-rows must be at least 2, and -partitions at least 0"))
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

// sharedPartitions is the default number of partitions of a platform that has several workers.
const sharedPartitions = 4

// partitionsFor returns the number of partitions of a platform with the given number of workers.
func (o options) partitionsFor(workers int) int {
	if workers == 1 {
		return cmp.Or(o.Partitions, int(platformv1.Default_Concern_Partitions))
	}
	return max(cmp.Or(o.Partitions, sharedPartitions), 2)
}

package healthcheck

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The thresholds for advice on the number of active processors.
const (
	// minAdviceRate is the number of transactions per second below which the load says too little.
	minAdviceRate = 10
	// manyCrossing is the share of crossing transactions at which they cost more than another processor adds.
	manyCrossing = 0.25
	// manyConflicts is the number of lock waits and restarts per transaction at which contention limits the throughput.
	manyConflicts = 0.2
	// saturatedWorker is the busy share at which a worker limits the throughput.
	saturatedWorker = 0.85
)

// staleLoad is the age, relative to the newest report of the same processor, at which a report is ignored. Its worker no
// longer owns partitions.
const staleLoad = 10 * time.Second

// loads returns the newest load that each worker of a processor has reported.
func (f *facts) loads(m kafka.GroupMember) (loads []*adminv1.WorkerLoad) {
	names, newest := f.cfg.Router.Names(), map[string]*adminv1.WorkerLoad{}
	var latestMs int64
	for _, c := range f.cfg.Router.Config().GetConcerns() {
		for _, tp := range topology.SlotPartitions(m.Partitions, names.ProcessTopic(c.GetName()), c.GetPartitions()) {
			tp.Topic = names.StateTopic(c.GetName())
			load := registry.DecodeLoad(f.positions.leases[tp].Metadata)
			name := load.GetWorker()
			own := name == m.ClientID || strings.HasPrefix(name, m.ClientID+"#") // otherwise it is a former owner's last report
			if own && load.GetTimeMs() > newest[name].GetTimeMs() {
				newest[name], latestMs = load, max(latestMs, load.GetTimeMs())
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(newest)) {
		if latestMs-newest[name].GetTimeMs() < quantity.CeilMs(staleLoad) {
			loads = append(loads, newest[name])
		}
	}
	return loads
}

// Loads returns the loads of all workers in a status.
func Loads(s *adminv1.PlatformStatus) (loads []*adminv1.WorkerLoad) {
	for _, w := range s.GetWorkers() {
		loads = append(loads, w.GetLoads()...)
	}
	return loads
}

// advise recommends a number of active processors from the load of the workers. It returns nil if the current number fits.
func (c *Config) advise(p *rkcyv1.PlatformConfig, s *adminv1.PlatformStatus) []*rkcyv1.Problem {
	loads := Loads(s)
	var rate, crossing, conflicts, busy float64
	var busiest *adminv1.WorkerLoad
	var hottest *adminv1.HotInstance
	for _, l := range loads {
		rate += l.GetTransactionsPerSecond()
		crossing += l.GetCrossing() * l.GetTransactionsPerSecond()
		conflicts += l.GetLockWaitsPerSecond() + l.GetRestartsPerSecond()
		busy += l.GetBusy()
		if busiest == nil || l.GetBusy() > busiest.GetBusy() {
			busiest = l
		}
		if top := l.GetHottest(); len(top) > 0 && top[0].GetVisitsPerSecond() > hottest.GetVisitsPerSecond() {
			hottest = top[0]
		}
	}
	if rate < minAdviceRate {
		return nil
	}
	update := "and run " + c.command("platform update")
	single := "use one active processor: set active_processors and processor.workers to 1, " + update
	crossed := fmt.Sprintf("%.0f%% of the transactions cross workers", 100*crossing/rate)
	full := fmt.Sprintf("worker %s is %.0f%% busy", busiest.GetWorker(), 100*busiest.GetBusy())
	advice := func(cause, remedy string) []*rkcyv1.Problem {
		return []*rkcyv1.Problem{health.Advice.New(cause, remedy)}
	}
	// A single worker also reports crossing transactions while it restores a partition.
	distributed := len(loads) > 1 && crossing/rate >= manyCrossing
	switch {
	case distributed && conflicts/rate >= manyConflicts:
		cause := fmt.Sprintf("%s, and there are %.1f lock conflicts per transaction", crossed, conflicts/rate)
		if hottest != nil {
			cause += fmt.Sprintf("; the hottest instance is %s %q", hottest.GetConcern(), hottest.GetKey())
		}
		return advice(cause, single)
	case distributed && busy < saturatedWorker:
		return advice(crossed+", although one worker could run them all", single)
	case busiest.GetBusy() < saturatedWorker:
		return nil
	case distributed:
		return advice(full+", and "+crossed, "make the handlers cheaper, or try whether fewer active processors are faster")
	case len(busiest.GetHottest()) > 0 && busiest.GetHottest()[0].GetVisitsPerSecond() > busiest.GetTransactionsPerSecond()/2:
		own := busiest.GetHottest()[0]
		return advice(fmt.Sprintf("%s, and most transactions visit %s %q", full, own.GetConcern(), own.GetKey()),
			"make its handlers cheaper, or split the instance; only one worker can own it")
	case len(loads) == 1 && len(topology.WithoutPartitionKey(p)) > 0: // with several workers, the platform file has accepted these
		return advice(full, "make the handlers cheaper; before you add partitions or workers, "+c.partitionKeyRemedy(p))
	default:
		return advice(full, "if it has a core to itself, "+addWorker(p, s, update)+
			"; if many transactions then cross workers, go back")
	}
}

// partitionKeyRemedy says what the Concerns without a partition key need before they can have several workers.
func (c *Config) partitionKeyRemedy(p *rkcyv1.PlatformConfig) string {
	names := topology.WithoutPartitionKey(p)
	remedy := "give a partition key to " + strings.Join(names, ", ")
	if slices.ContainsFunc(p.GetConcerns(), func(k *rkcyv1.ConcernConfig) bool {
		return slices.Contains(names, k.GetName()) && !topology.IsUndivided(k)
	}) {
		remedy += " (after a Concern has had several partitions, that takes " + c.command("log recover") + ")"
	}
	return remedy + ", or list them in without_partition_key and accept that their transactions will be much slower"
}

// addWorker returns the remedy that gives the platform more workers. update is the clause that ends a change of the platform file.
func addWorker(p *rkcyv1.PlatformConfig, s *adminv1.PlatformStatus, update string) string {
	var processors int32
	standby := false
	for _, w := range s.GetWorkers() { // each is a processor, which can have several workers
		if w.GetStandby() {
			standby = true
		} else {
			processors++
		}
	}
	switch {
	case len(Loads(s)) >= int(topology.MaxPartitionCount(p)):
		return topology.RepartitionAdvice(p, topology.MaxPartitionCount(p)+1) + ", " + update + "; a further worker would own none"
	case processors < topology.SlotCount(p):
		return "start another processor"
	case standby:
		return fmt.Sprintf("set active_processors to %d, %s", processors+1, update)
	default:
		return fmt.Sprintf("start another processor, set active_processors to %d, %s", processors+1, update)
	}
}

package healthcheck

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// judge derives the status from the facts.
type judge struct {
	*facts
	problems []*rkcyv1.Problem
}

func (j *judge) status() *adminv1.PlatformStatus {
	p, current := j.cfg.Router.Config(), j.state.Current
	out := &adminv1.PlatformStatus{
		Platform: p.GetName(), Environment: p.GetEnvironment(), Waiting: map[string]int64{},
		Version: current.GetVersion(), PublishedMs: current.GetTimeMs(), Author: current.GetAuthor(),
		Members: Members(j.state.Members(), j.state, j.alive), Pauses: Pauses(j.state.Pauses),
		Brokers: int32(len(j.layout.Running)),
	}
	j.checkPartitions()
	j.checkSettings()
	j.checkReplicas()
	j.checkRedundancy()
	j.checkDurability()
	j.checkDisks()
	j.checkTopicIDs()
	j.problems = append(j.problems, j.fileProblems...)
	owners := j.workers(out)
	countWaits(out)
	if !slices.ContainsFunc(out.GetMembers(), func(m *adminv1.Member) bool {
		return m.GetAlive() && slices.Contains(m.GetRoles(), "edge")
	}) {
		j.report(health.NoEdge, "no edge is running, or none can reach the brokers", j.cfg.startRemedy("edge"))
	}
	for _, c := range p.GetConcerns() {
		j.concern(out, c.GetName(), owners)
	}
	for _, t := range p.GetStorageTargets() {
		// One worker writes all Concerns of a target.
		if len(j.members(j.cfg.Router.Names().TargetGroup(t))) == 0 && j.state.TargetPaused(t) == nil {
			j.report(health.NoStorageWorker, "no storage worker is writing to storage target "+t, j.cfg.startRemedy("storage")).Target = t
		}
		for _, c := range p.GetConcerns() {
			j.storage(out, c, t)
		}
	}
	for _, c := range p.GetSources() {
		j.source(out, c)
	}
	for _, c := range p.GetConcerns() {
		for _, own := range c.GetChangeHandlers() {
			j.storage(out, c, own.GetName())
		}
	}
	j.checkDatabases(out)
	j.checkReports()
	j.checkSessions()
	j.checkTunnels(j.state.Members())
	j.checkSchedules()
	j.checkMismatches()
	j.checkOperations()
	j.checkIndexes()
	out.Problems = slices.Concat(j.problems, j.cfg.advise(p, out))
	out.Problems = health.Explain(out.GetProblems(), j.cfg.Primary)
	return out
}

// report adds a problem to the result of the check, and returns it so that the caller can name its subject.
func (j *judge) report(kind health.Kind, cause, remedy string) *rkcyv1.Problem {
	p := kind.New(cause, remedy)
	j.problems = append(j.problems, p)
	return p
}

// command returns a command line of the application, quoted for use in a remedy.
func (c *Config) command(args string) string {
	return `"` + strings.TrimSpace(c.Program+" "+args) + `"`
}

// startRemedy returns the remedy for a role that is not running.
func (c *Config) startRemedy(role string) string {
	return fmt.Sprintf("start %s or %s; if it is running, read its log", c.command("run --role "+role), c.command("run"))
}

func timeText(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format(time.RFC3339) }

// countWaits sets the figures of out that describe the waiting transactions, from the reports of its workers.
func countWaits(out *adminv1.PlatformStatus) {
	for _, load := range Loads(out) {
		for state, n := range load.GetWaiting() {
			out.Waiting[state] += n
		}
		w, oldest := load.GetOldestOpen(), out.GetOldestOpen()
		if w != nil && (oldest == nil || w.GetSubmittedMs() < oldest.GetSubmittedMs()) {
			out.OldestOpen = w
		}
		out.ScheduledCalls = max(out.GetScheduledCalls(), load.GetScheduledCalls()) // each reports all of them
	}
}

// workers adds the members of the processor group to s, and returns the owner of each partition.
func (j *judge) workers(s *adminv1.PlatformStatus) map[logrecord.TopicPartition]string {
	names := j.cfg.Router.Names()
	owners, excluded := map[logrecord.TopicPartition]string{}, map[string][]string{}
	for _, m := range j.state.Members() {
		if len(m.GetConcerns()) == 0 {
			continue
		}
		list := slices.Clone(m.GetExcludedConcerns())
		if other, shared := excluded[m.GetClient()]; shared { // processors in one process have the same client ID
			list = slices.DeleteFunc(list, func(c string) bool { return !slices.Contains(other, c) })
		}
		excluded[m.GetClient()] = list
	}
	group := j.positions.groups[names.ProcessGroup()]
	for _, m := range group.Members {
		worker := &adminv1.Worker{Client: m.ClientID, Host: m.Host, Loads: j.loads(m), Standby: len(m.Partitions) == 0 && group.Stable()}
		for _, c := range j.cfg.Router.Config().GetConcerns() {
			if slices.Contains(excluded[m.ClientID], c.GetName()) {
				continue
			}
			for _, tp := range topology.SlotPartitions(m.Partitions, names.ProcessTopic(c.GetName()), c.GetPartitions()) {
				owners[tp] = m.ClientID
				worker.Partitions++
			}
		}
		s.Workers = append(s.Workers, worker)
	}
	if len(s.GetWorkers()) == 0 {
		j.report(health.NoProcessor, "no processor is running", j.cfg.startRemedy("process"))
	}
	return owners
}

func (j *judge) concern(s *adminv1.PlatformStatus, name string, owners map[logrecord.TopicPartition]string) {
	router := j.cfg.Router
	names := router.Names()
	topic, n := names.ProcessTopic(name), router.Partitions(name)
	out := &adminv1.ConcernStatus{Name: name, Generation: names.Generation(name)}
	s.Concerns = append(s.Concerns, out)
	if !j.usable(topic, n) {
		return
	}
	tps := logrecord.Partitions(topic, n)
	committed, low, end := j.positions.committed[names.ProcessGroup()], j.positions.low, j.positions.end
	var orphans []int32
	for _, tp := range tps {
		ps := &adminv1.PartitionStatus{
			Partition: tp.Partition, Owner: owners[tp], Committed: committed[tp], End: end[tp],
			Paused: j.state.Paused(name, tp.Partition) != nil,
		}
		ps.Lag, ps.Exact = j.lag(names.ProcessGroup(), tp)
		if ps.GetOwner() == "" && len(s.GetWorkers()) > 0 {
			orphans = append(orphans, tp.Partition)
		}
		if committed[tp] >= 0 && committed[tp] < low[tp] { // a negative offset means that none has been committed
			j.report(health.DataLoss, fmt.Sprintf("%s[%d]: records were deleted before they were processed: "+
				"the log starts at offset %d, but the processors are at %d",
				name, tp.Partition, low[tp], committed[tp]), "follow the runbook partition-stalled, section data_loss").Concern = name
		}
		out.Partitions = append(out.Partitions, ps)
	}
	if len(orphans) > 0 {
		j.report(health.NoOwner, fmt.Sprintf("no processor owns partitions %v of %s", orphans, name),
			"unless the group is rebalancing, start "+j.cfg.command("run --role process")+
				" for this Concern, and stop the processors whose program is too old to have it").Concern = name
	}
}

func (j *judge) storage(s *adminv1.PlatformStatus, c *rkcyv1.ConcernConfig, target string) {
	router, concern := j.cfg.Router, c.GetName()
	names := router.Names()
	out := &adminv1.StorageStatus{Concern: concern, Target: target, Exact: true, Paused: j.state.TargetPaused(target) != nil}
	s.Storage = append(s.Storage, out)
	group := names.ReaderGroup(c, target)
	out.Members = j.members(group)
	isHandler := !slices.Contains(router.Config().GetStorageTargets(), target)
	if isHandler && len(out.GetMembers()) == 0 && !out.GetPaused() {
		cause := fmt.Sprintf("no process is delivering changes of %s to change handler %s", concern, target)
		if j.isUndefined(concern) { // it gets no new changes
			j.report(health.HandlerDormant, cause, "the changes wait for a release that defines the Concern").Target = target
		} else {
			j.report(health.NoStorageWorker, cause, j.cfg.startRemedy("storage")).Target = target
		}
	}
	for _, fault := range j.positions.handlerErrors[group] {
		j.report(health.ReaderStopped, fmt.Sprintf("change handler %s of %s: %s", target, concern, fault),
			"fix the error; "+j.cfg.command("platform skip "+target+" ID")+" skips a change that can never succeed").Target = target
	}
	if topic := j.positions.unavailable[[2]string{concern, target}]; topic != "" {
		out.Exact = false
		j.report(health.TopicUnavailable,
			fmt.Sprintf("%s needs the retired topic %s, which does not exist or has a partition without a leader", target, topic),
			"start the brokers that have its replicas; if it was deleted, follow the recovery guide").Target = target
	}
	for tp := range j.positions.committed[group] { // a target's group reads the topics of all Concerns
		if _, _, own, _, _, _ := topology.ParseTopic(tp.Topic); own == concern {
			lag, exact := j.lag(group, tp)
			out.Lag += lag
			out.Exact = out.GetExact() && exact
			out.LagMs = max(out.GetLagMs(), quantity.CeilMs(j.age(group, tp)))
		}
	}
}

func (j *judge) source(s *adminv1.PlatformStatus, c *platformv1.Source) {
	group := j.cfg.Router.Names().SourceGroup(c.GetName())
	out := &adminv1.SourceStatus{
		Name: c.GetName(), Topic: c.GetTopic(), Members: j.members(group), Exact: true,
		Paused: j.state.SourcePaused(c.GetName()) != nil,
	}
	s.Sources = append(s.Sources, out)
	if len(out.GetMembers()) == 0 && !out.GetPaused() {
		j.report(health.NoEdge, fmt.Sprintf("no edge is consuming source %s", c.GetName()), j.cfg.startRemedy("edge"))
	}
	if j.topics[c.GetTopic()] == 0 {
		j.report(health.TopicUnavailable, fmt.Sprintf("topic %s of source %s does not exist, or has no leader",
			c.GetTopic(), c.GetName()),
			"create the topic, or start the brokers that have its replicas")
	}
	settings := j.foreignSettings[c.GetTopic()]
	if strings.Contains(settings["cleanup.policy"], "compact") && cmp.Or(settings["min.compaction.lag.ms"], "0") == "0" {
		j.report(health.SourceCompacted, fmt.Sprintf(
			"topic %s is compacted, so source %s misses any record that is superseded before it is read", c.GetTopic(), c.GetName()),
			"set the topic's min.compaction.lag.ms to more than the longest outage of the source")
	}
	for tp := range j.positions.committed[group] {
		lag, exact := j.lag(group, tp)
		out.Lag += lag
		out.Exact = out.GetExact() && exact
	}
}

// checkDatabases adds the state of each database to s, and reports its problems.
func (j *judge) checkDatabases(s *adminv1.PlatformStatus) {
	for _, d := range j.databases {
		target := d.status.GetTarget()
		s.Databases = append(s.Databases, d.status)
		for _, p := range d.problems {
			p.Target = target
			j.problems = append(j.problems, p)
		}
		if d.status.GetState() == unreachable {
			cause := fmt.Sprintf("the database of storage target %s is unreachable", target)
			if d.status.GetError() != "" {
				cause += ": " + d.status.GetError()
			}
			j.report(health.DatabaseUnavailable, cause, "start the database, or correct its address or credentials").Target = target
		}
		// A worker publishes a cut number after writing it, and that was read before the position. No lag explains a gap.
		hasWorker := len(j.members(j.cfg.Router.Names().TargetGroup(target))) > 0
		if d.position != nil && d.position.CutNumber < d.written && hasWorker {
			j.report(health.DatabaseNotAdvancing,
				"the database of storage target "+target+" lacks changes that its storage worker has written, perhaps elsewhere",
				"unless the database has just been restored, stop any former primary, and give all processes the same address",
			).Target = target
		}
	}
}

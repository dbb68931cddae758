package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/problem"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/kafkalog"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// checker judges the health of the platform. It changes nothing, and keeps nothing between two checks.
type checker struct{ *Config }

// GetStatus implements adminv1.PlatformServiceServer. Missing topics and processes are reported as
// problems, not as errors.
func (s *checker) GetStatus(ctx context.Context, in *adminv1.GetStatusRequest) (*adminv1.PlatformStatus, error) {
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	return s.check(ctx, &statusCollector{cfg: s.Config, admin: admin, figures: true, deep: in.GetDeep()})
}

// Problems returns the problems that GetStatus would, given the state of the platform topic. It skips the figures for
// which GetStatus reads the log, so its cost does not grow with the data, and a process can call it periodically.
func (s *checker) Problems(ctx context.Context, state *registry.State) ([]*rkcyv1.Problem, error) {
	admin, err := kafka.SharedAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	status, err := s.check(ctx, &statusCollector{cfg: s.Config, admin: admin, state: state})
	return status.GetProblems(), err
}

// check asks the brokers and the databases for the facts, and then judges them.
func (s *checker) check(ctx context.Context, l *statusCollector) (_ *adminv1.PlatformStatus, err error) {
	l.topics, err = l.admin.Topics(ctx)
	if err != nil {
		return nil, kafkalog.Unavailable(err)
	}
	brokers, err := l.admin.Brokers(ctx)
	if err != nil {
		return nil, kafkalog.Unavailable(err)
	}
	p := s.Router.Config()
	out := &adminv1.PlatformStatus{Platform: p.GetName(), Environment: p.GetEnvironment(), Waiting: map[string]int64{}}
	out.Brokers = int32(brokers) //nolint:gosec // the count is too small to overflow
	l.checkPartitions()

	// Run the queries concurrently, because most of their time is spent connecting.
	group, groupCtx := errgroup.WithContext(ctx)
	if l.state == nil {
		group.Go(func() (err error) {
			l.state, err = s.state(groupCtx)
			return err
		})
	}
	group.Go(func() error {
		l.databases = l.readDatabases(groupCtx)
		return l.measure(groupCtx, l.databases)
	})
	group.Go(func() (err error) {
		l.alive, err = registry.Alive(groupCtx, l.admin, s.Router.Names())
		return err
	})
	group.Go(func() error { // the only goroutine that may report problems
		l.checkSettings(groupCtx)
		l.checkReplicas(groupCtx)
		return nil
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}
	l.judge(ctx, out)
	return out, nil
}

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

// judge completes out from the collected facts.
func (l *statusCollector) judge(ctx context.Context, out *adminv1.PlatformStatus) {
	p, current := l.cfg.Router.Config(), l.state.Current
	out.Version, out.PublishedMs, out.Author = current.GetVersion(), current.GetTimeMs(), current.GetAuthor()
	out.Members, out.Pauses = members(l.state.Members(), l.state, l.alive), pauses(l.state.Pauses)
	l.checkTopicIDs(ctx, current)
	if l.deep {
		l.checkDurability(ctx)
		if l.cfg.CheckFile != nil {
			l.problems = append(l.problems, l.cfg.CheckFile(ctx)...)
		}
	}
	owners := l.workers(out)
	countWaits(out)
	if !slices.ContainsFunc(out.GetMembers(), func(m *adminv1.Member) bool {
		return m.GetAlive() && slices.Contains(m.GetRoles(), "edge")
	}) {
		l.report("no_edge", "no edge is running, or none can reach the brokers", l.cfg.startRemedy("edge"))
	}
	for _, c := range p.GetConcerns() {
		l.concern(out, c.GetName(), owners)
	}
	for _, t := range p.GetStorageTargets() {
		// One worker writes all Concerns of a target.
		if len(l.members(l.cfg.Router.Names().TargetGroup(t))) == 0 && l.state.TargetPaused(t) == nil {
			l.report("no_storage_worker", "no storage worker is writing to storage target "+t, l.cfg.startRemedy("storage")).Target = t
		}
		for _, c := range p.GetConcerns() {
			l.storage(out, c, t)
		}
	}
	for _, c := range p.GetSources() {
		l.source(ctx, out, c)
	}
	for _, c := range p.GetConcerns() {
		for _, own := range c.GetChangeHandlers() {
			l.storage(out, c, own.GetName())
		}
	}
	l.checkDatabases(out)
	l.checkReports()
	l.checkSchedules()
	l.checkMismatches()
	l.checkOperations()
	l.checkIndexes()
	out.Problems = slices.Concat(l.problems, l.cfg.advise(p, out))
	problem.Sort(out.GetProblems())
}

// workers adds the members of the processor group to s, and returns the owner of each partition.
func (l *statusCollector) workers(s *adminv1.PlatformStatus) map[record.TopicPartition]string {
	names := l.cfg.Router.Names()
	owners, excluded := map[record.TopicPartition]string{}, map[string][]string{}
	for _, m := range l.state.Members() {
		if len(m.GetConcerns()) == 0 {
			continue
		}
		list := slices.Clone(m.GetExcludedConcerns())
		if other, shared := excluded[m.GetClient()]; shared { // processors in one process have the same client ID
			list = slices.DeleteFunc(list, func(c string) bool { return !slices.Contains(other, c) })
		}
		excluded[m.GetClient()] = list
	}
	group := l.positions.groups[names.ProcessGroup()]
	for _, m := range group.Members {
		worker := &adminv1.Worker{Client: m.ClientID, Host: m.Host, Loads: l.loads(m), Standby: len(m.Partitions) == 0 && group.Stable()}
		for _, c := range l.cfg.Router.Config().GetConcerns() {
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
		l.report("no_processor", "no processor is running", l.cfg.startRemedy("process"))
	}
	return owners
}

func members(list []*rkcyv1.Member, s *registry.State, alive map[string]bool) []*adminv1.Member {
	var out []*adminv1.Member
	for _, m := range list {
		a := &adminv1.Member{
			Id: m.GetId(), Roles: m.GetRoles(), Host: m.GetHost(), Client: m.GetClient(),
			WireVersion: m.GetWireVersion(), StartedMs: m.GetStartedMs(),
			Alive: alive[m.GetId()],
		}
		if s != nil {
			a.Version, _ = s.Acknowledged(m.GetId(), "")
		}
		out = append(out, a)
	}
	return out
}

// countLimit returns the largest lag of a group, in offsets, for which the records are counted exactly. Counting
// requires reading them, because hundreds may share an offset. Sequence numbers give a close estimate for less.
func (l *statusCollector) countLimit(group string) int64 {
	if l.positions.appliedSequence[group] != nil {
		return 200
	}
	return 2000
}

// statusCollector holds the connections and the intermediate results of one check.
type statusCollector struct {
	cfg   *Config
	admin *kafka.Admin
	// figures asks for the exact lags. No problem may depend on them.
	figures bool
	// deep asks for the slow checks.
	deep bool

	topics    map[string]int
	state     *registry.State
	databases []databaseState
	alive     map[string]bool
	positions positions
	problems  []*rkcyv1.Problem
}

// positions holds the watermarks and group offsets of all usable partitions.
type positions struct {
	// groups holds the description of each consumer group, by name.
	groups map[string]kafka.GroupInfo
	// committed holds the offsets of each group.
	committed map[string]map[record.TopicPartition]int64
	// leases holds the processors' commits on the state partitions, whose metadata reports their load.
	leases map[record.TopicPartition]kafka.Position
	// low and end hold the low and high watermarks.
	low, end map[record.TopicPartition]int64
	// handlerErrors holds the current errors of each change handler, by consumer group.
	handlerErrors map[string][]string
	// backlog holds the number of unprocessed records of each group, for lags up to countLimit.
	backlog map[string]map[record.TopicPartition]int64
	// uncounted is set if the records could not be read in time, so that backlog is incomplete.
	uncounted bool
	// appliedSequence holds the sequence number of the last change that each storage or change
	// handler group has applied.
	appliedSequence map[string]map[record.TopicPartition]uint64
	// lastSequence holds the highest sequence number read from each partition.
	lastSequence map[record.TopicPartition]uint64
	// unavailable holds a retired topic that a reader needs but cannot read, by Concern and reader.
	unavailable map[[2]string]string
}

// measure fills in l.positions, using as few broker requests as possible. The positions of the
// reachable databases take precedence over their group offsets, which do not reflect a restore.
func (l *statusCollector) measure(ctx context.Context, databases []databaseState) error {
	config := l.cfg.Router.Config()
	// List the topics again: maintenance may have deleted a retired one during the check of the databases, which can be slow.
	progress, err := generation.NewProgress(ctx, l.admin, config, nil)
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	names := topology.NewNames(config)
	groups := []string{names.ProcessGroup()}
	handlers := map[string]bool{}
	of := map[string][]record.TopicPartition{}
	l.positions.unavailable = map[[2]string]string{}
	var state []record.TopicPartition
	for _, c := range config.GetConcerns() {
		if topic := names.ProcessTopic(c.GetName()); l.usable(topic, c.GetPartitions()) {
			of[names.ProcessGroup()] = append(of[names.ProcessGroup()], record.Partitions(topic, c.GetPartitions())...)
		}
		if topic := names.StateTopic(c.GetName()); l.usable(topic, c.GetPartitions()) {
			state = append(state, record.Partitions(topic, c.GetPartitions())...)
		}
		for _, t := range topology.Readers(config, c) {
			group := names.ReaderGroup(c, t)
			if _, known := handlers[group]; !known {
				groups = append(groups, group)
			}
			handlers[group] = topology.ChangeHandlerOf(c, t) != nil
			tps, err := l.unfinished(ctx, progress, c, t, databases)
			if err != nil {
				return kafkalog.Unavailable(err)
			}
			of[group] = append(of[group], tps...)
		}
	}
	for _, c := range config.GetSources() {
		group := names.SourceGroup(c.GetName())
		groups = append(groups, group)
		if n := l.topics[c.GetTopic()]; n > 0 {
			of[group] = record.Partitions(c.GetTopic(), int32(n)) //nolint:gosec // the count is too small to overflow
		}
	}
	l.positions.committed, l.positions.handlerErrors = map[string]map[record.TopicPartition]int64{}, map[string][]string{}
	l.positions.appliedSequence, l.positions.lastSequence = map[string]map[record.TopicPartition]uint64{},
		map[record.TopicPartition]uint64{}
	l.positions.groups, err = l.admin.DescribeGroups(ctx, groups)
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	measured := map[record.TopicPartition]bool{}
	for group, tps := range of {
		for _, tp := range tps {
			measured[tp] = true
		}
		if isHandler, readsChanges := handlers[group]; readsChanges {
			err = l.readPositions(ctx, group, tps, isHandler)
		} else {
			l.positions.committed[group], err = l.admin.GroupOffsets(ctx, group, tps)
		}
		if err != nil {
			return kafkalog.Unavailable(err)
		}
	}
	if len(state) > 0 {
		l.positions.leases, err = l.admin.GroupPositions(ctx, names.ProcessGroup(), state)
		if err != nil {
			return kafkalog.Unavailable(err)
		}
	}
	l.useDatabases(databases)
	all := slices.Collect(maps.Keys(measured))
	if len(all) == 0 {
		return nil
	}
	l.positions.low, err = l.admin.LowWatermarks(ctx, all)
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	// Fetch the end offsets last, so that none of the offsets fetched above can exceed them.
	l.positions.end, err = l.admin.EndOffsets(ctx, all)
	if err != nil {
		return kafkalog.Unavailable(err)
	}
	return l.count(ctx)
}

// unfinished returns the usable storage partitions of c that a reader has yet to finish, in all generations.
func (l *statusCollector) unfinished(
	ctx context.Context, progress *generation.Progress, c *rkcyv1.ConcernConfig, reader string, databases []databaseState,
) (tps []record.TopicPartition, err error) {
	names := l.cfg.Router.Names()
	if position := positionOf(databases, reader); position == nil {
		tps, err = progress.Unfinished(ctx, c, reader)
	} else {
		tps = record.Partitions(names.Of(c.GetName(), topology.KindStorage, c.GetGeneration()), c.GetPartitions())
		for _, p := range position.Unfinished(c) {
			tps = append(tps, record.TopicPartition{Topic: names.Of(p.Concern, topology.KindStorage, p.Generation), Partition: p.Partition})
		}
	}
	return slices.DeleteFunc(tps, func(tp record.TopicPartition) bool {
		unusable := !l.usable(tp.Topic, topology.PartitionsOf(c, tp.Topic))
		if unusable && tp.Topic != names.StorageTopic(c.GetName()) { // checkPartitions reports the current topic
			l.positions.unavailable[[2]string{c.GetName(), reader}] = tp.Topic
		}
		return unusable
	}), err
}

// readPositions fetches the positions of a storage target's or change handler's group, and a change
// handler's errors.
func (l *statusCollector) readPositions(ctx context.Context, group string, tps []record.TopicPartition, isHandler bool) error {
	at, err := l.admin.GroupPositions(ctx, group, tps)
	if err != nil {
		return err
	}
	l.positions.committed[group], l.positions.appliedSequence[group] = map[record.TopicPartition]int64{}, map[record.TopicPartition]uint64{}
	for _, tp := range tps {
		metadata := changehandler.Metadata{Sequence: at[tp].AppliedOffset().Number}
		if isHandler {
			metadata, _ = changehandler.ParseMetadata(at[tp].Metadata)
		}
		l.positions.committed[group][tp] = max(at[tp].Offset, metadata.Next)
		if at[tp].Metadata != "" || !isHandler && at[tp].Offset < 0 { // a new target has no offset, and must apply all changes
			l.positions.appliedSequence[group][tp] = metadata.Sequence
		}
		if failure := metadata.Failure(); failure != "" {
			l.positions.handlerErrors[group] = append(l.positions.handlerErrors[group], failure)
		}
	}
	return nil
}

// lag returns the number of records that a group has yet to process. Above countLimit it returns an
// estimate, from sequence numbers if possible and otherwise from offsets.
func (l *statusCollector) lag(group string, tp record.TopicPartition) (n int64, exact bool) {
	if n := l.positions.end[tp] - l.position(group, tp); n > l.countLimit(group) || n > 0 && l.positions.uncounted {
		if has, known := l.positions.appliedSequence[group][tp]; known {
			n = max(n, int64(l.positions.lastSequence[tp]-has)) //nolint:gosec // negative if the last record is a late duplicate
		}
		return n, false
	}
	return l.positions.backlog[group][tp], true
}

func (l *statusCollector) position(group string, tp record.TopicPartition) int64 {
	return max(l.positions.committed[group][tp], l.positions.low[tp], 0)
}

// countTimeout limits the time for counting records. The problems matter more than an exact lag.
const countTimeout = 10 * time.Second

// count counts the unprocessed records of all groups. It reads all partitions at once, because each
// separate read has a fixed cost.
func (l *statusCollector) count(ctx context.Context) error {
	from, until := map[record.TopicPartition]int64{}, map[record.TopicPartition]int64{}
	l.positions.backlog = map[string]map[record.TopicPartition]int64{}
	readers := map[record.TopicPartition][]string{}
	sources := map[string]bool{}
	for _, c := range l.cfg.Router.Config().GetSources() {
		sources[l.cfg.Router.Names().SourceGroup(c.GetName())] = true
	}
	for group, tps := range l.positions.committed {
		l.positions.backlog[group] = map[record.TopicPartition]int64{}
		for tp := range tps {
			at, end := l.position(group, tp), l.positions.end[tp]
			if sources[group] { // count offsets, because reading a foreign topic would hang at a batch that cannot be decoded
				l.positions.backlog[group][tp] = max(end-at, 0)
				continue
			}
			if end-at > l.countLimit(group) && l.positions.appliedSequence[group] != nil {
				at = end - 1 // read only the last record, for its sequence number
			}
			if at >= end || end-at > l.countLimit(group) {
				continue
			}
			if first, ok := from[tp]; !ok || at < first {
				from[tp] = at
			}
			until[tp] = end
			readers[tp] = append(readers[tp], group)
		}
	}
	if len(from) == 0 || !l.figures {
		return nil
	}
	reader, err := kafka.NewReader(l.cfg.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	err = reader.FollowMany(ctx, from, until, func(batch []record.Record) error {
		for _, r := range batch {
			tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			l.positions.lastSequence[tp] = max(l.positions.lastSequence[tp], r.Sequence)
			for _, group := range readers[tp] {
				ignored := r.IsCopy() && l.positions.appliedSequence[group] != nil // readers of changes apply only the original
				if r.Offset >= l.position(group, tp) && r.Offset < until[tp] && !ignored {
					l.positions.backlog[group][tp]++
				}
			}
		}
		return nil
	})
	l.positions.uncounted = err != nil || ctx.Err() != nil
	return nil
}

func (l *statusCollector) concern(s *adminv1.PlatformStatus, name string, owners map[record.TopicPartition]string) {
	router := l.cfg.Router
	names := router.Names()
	topic, n := names.ProcessTopic(name), router.Partitions(name)
	out := &adminv1.ConcernStatus{Name: name, Generation: names.Generation(name)}
	s.Concerns = append(s.Concerns, out)
	if !l.usable(topic, n) {
		return
	}
	tps := record.Partitions(topic, n)
	committed, low, end := l.positions.committed[names.ProcessGroup()], l.positions.low, l.positions.end
	var orphans []int32
	for _, tp := range tps {
		ps := &adminv1.PartitionStatus{
			Partition: tp.Partition, Owner: owners[tp], Committed: committed[tp], End: end[tp],
			Paused: l.state.Paused(name, tp.Partition) != nil,
		}
		ps.Lag, ps.Exact = l.lag(names.ProcessGroup(), tp)
		if ps.GetOwner() == "" && len(s.GetWorkers()) > 0 {
			orphans = append(orphans, tp.Partition)
		}
		if committed[tp] >= 0 && committed[tp] < low[tp] {
			l.report("data_loss", fmt.Sprintf("%s[%d]: records were deleted before they were processed: "+
				"the log starts at offset %d, but the processors are at %d",
				name, tp.Partition, low[tp], committed[tp]), "follow the runbook partition-stalled, section data_loss").Concern = name
		}
		out.Partitions = append(out.Partitions, ps)
	}
	if len(orphans) > 0 {
		l.report("no_owner", fmt.Sprintf("no processor owns partitions %v of %s", orphans, name),
			"unless the group is rebalancing, start "+l.cfg.command("run --role process")+
				" for this Concern, and stop the processors whose program is too old to have it").Concern = name
	}
}

func (l *statusCollector) storage(s *adminv1.PlatformStatus, c *rkcyv1.ConcernConfig, target string) {
	router, concern := l.cfg.Router, c.GetName()
	names := router.Names()
	out := &adminv1.StorageStatus{Concern: concern, Target: target, Exact: true, Paused: l.state.TargetPaused(target) != nil}
	s.Storage = append(s.Storage, out)
	group := names.ReaderGroup(c, target)
	out.Members = l.members(group)
	isHandler := !slices.Contains(router.Config().GetStorageTargets(), target)
	if isHandler && len(out.GetMembers()) == 0 && !out.GetPaused() {
		cause := fmt.Sprintf("no process is delivering changes of %s to change handler %s", concern, target)
		if l.isUndefined(concern) { // it gets no new changes
			l.report("handler_dormant", cause, "the changes wait for a release that defines the Concern").Target = target
		} else {
			l.report("no_storage_worker", cause, l.cfg.startRemedy("storage")).Target = target
		}
	}
	for _, fault := range l.positions.handlerErrors[group] {
		l.report("reader_stopped", fmt.Sprintf("change handler %s of %s: %s", target, concern, fault),
			"fix the error; "+l.cfg.command("platform skip "+target+" ID")+" skips a change that can never succeed").Target = target
	}
	if topic := l.positions.unavailable[[2]string{concern, target}]; topic != "" {
		out.Exact = false
		l.report("topic_unavailable",
			fmt.Sprintf("%s needs the retired topic %s, which does not exist or has a partition without a leader", target, topic),
			"start the brokers that have its replicas; if it was deleted, follow the recovery guide").Target = target
	}
	for tp := range l.positions.committed[group] { // a target's group reads the topics of all Concerns
		if _, _, own, _, _, _ := topology.ParseTopic(tp.Topic); own == concern {
			lag, exact := l.lag(group, tp)
			out.Lag += lag
			out.Exact = out.GetExact() && exact
		}
	}
}

// isUndefined reports whether processors are running, but none of their programs defines a Concern, as after a rollback.
func (l *statusCollector) isUndefined(concern string) bool {
	var defined []string
	for _, m := range l.state.Members() {
		if l.alive[m.GetId()] {
			defined = slices.Concat(defined, m.GetConcerns(), m.GetExcludedConcerns())
		}
	}
	return len(defined) > 0 && !slices.Contains(defined, concern)
}

// members returns the sorted client IDs of a group's members.
func (l *statusCollector) members(group string) []string {
	clients := map[string]bool{}
	for _, m := range l.positions.groups[group].Members {
		clients[m.ClientID] = true
	}
	return slices.Sorted(maps.Keys(clients))
}

func (l *statusCollector) source(ctx context.Context, s *adminv1.PlatformStatus, c *platformv1.Source) {
	group := l.cfg.Router.Names().SourceGroup(c.GetName())
	out := &adminv1.SourceStatus{
		Name: c.GetName(), Topic: c.GetTopic(), Members: l.members(group), Exact: true,
		Paused: l.state.SourcePaused(c.GetName()) != nil,
	}
	s.Sources = append(s.Sources, out)
	if len(out.GetMembers()) == 0 && !out.GetPaused() {
		l.report("no_edge", fmt.Sprintf("no edge is consuming source %s", c.GetName()), l.cfg.startRemedy("edge"))
	}
	if l.topics[c.GetTopic()] == 0 {
		l.report("topic_unavailable", fmt.Sprintf("topic %s of source %s does not exist, or has no leader",
			c.GetTopic(), c.GetName()),
			"create the topic, or start the brokers that have its replicas")
	} else if all, err := l.admin.TopicConfigs(ctx, []string{c.GetTopic()}); err == nil { // the topic's owner need not allow this query
		if settings := all[c.GetTopic()]; strings.Contains(settings["cleanup.policy"], "compact") &&
			cmp.Or(settings["min.compaction.lag.ms"], "0") == "0" {
			l.report("source_compacted", fmt.Sprintf(
				"topic %s is compacted, so source %s misses any record that is superseded before it is read",
				c.GetTopic(), c.GetName()),
				"set the topic's min.compaction.lag.ms to more than the longest outage of the source")
		}
	}
	for tp := range l.positions.committed[group] {
		lag, exact := l.lag(group, tp)
		out.Lag += lag
		out.Exact = out.GetExact() && exact
	}
}

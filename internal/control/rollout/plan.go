package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ActionKind is the type of an Action.
type ActionKind string

// The kinds of actions.
const (
	ActionCreateTopic   ActionKind = "create topic"
	ActionAddPartitions ActionKind = "add partitions"
	ActionAlterTopic    ActionKind = "change topic"
	ActionAddReplicas   ActionKind = "add replicas"
	ActionPublish       ActionKind = "publish"
	// ActionAddZoneJournals adds partitions with chosen leaders; see AddZoneJournals.
	ActionAddZoneJournals ActionKind = "add partitions for zones"
)

// Action is one step of an update.
type Action struct {
	Kind ActionKind
	// Topic is the topic to create or extend or, for ActionAlterTopic, its name and changed settings.
	Topic kafka.TopicSpec
	// Retention describes the effective retention of a new topic; see topology.RetentionMs.
	Retention string
	// Assignments lists the partitions to which ActionAddReplicas adds replicas.
	Assignments []kafka.Assignment
	// Version is the version that ActionPublish publishes.
	Version uint64
	// Changes describes the differences from the previous version.
	Changes []string
}

// String describes the action.
func (a Action) String() string {
	switch a.Kind {
	case ActionCreateTopic:
		return fmt.Sprintf("create topic %s (partitions %d, replicas %d, retention %s)",
			a.Topic.Name, a.Topic.Partitions, a.Topic.Replication, a.Retention)
	case ActionAddPartitions:
		return fmt.Sprintf("extend topic %s to %d partitions", a.Topic.Name, a.Topic.Partitions)
	case ActionAddZoneJournals:
		return fmt.Sprintf("extend topic %s to %d partitions, so that each zone leads some", a.Topic.Name, a.Topic.Partitions)
	case ActionAlterTopic:
		var settings []string
		for _, name := range slices.Sorted(maps.Keys(a.Topic.Config)) {
			settings = append(settings, name+"="+cmp.Or(a.Topic.Config[name], "(default)"))
		}
		return fmt.Sprintf("change topic %s: %s", a.Topic.Name, strings.Join(settings, ", "))
	case ActionAddReplicas:
		return "add replicas, which the brokers copy in the background, to " + strings.Join(topicsOf(a.Assignments), ", ")
	default:
		return fmt.Sprintf("publish version %d: %s", a.Version, strings.Join(a.Changes, "; "))
	}
}

// Plan returns the ordered actions that turn the current platform into the wanted one. current is
// nil if nothing is published, and topics maps the existing topics to their partition counts. If
// any change is not allowed, Plan returns a FailedPrecondition error that lists all such changes.
func Plan(current *rkcyv1.PlatformVersion, wanted *rkcyv1.PlatformConfig, topics map[string]int) ([]Action, error) {
	changes, errs := compare(current.GetConfig(), wanted)
	have := map[string]kafka.TopicSpec{}
	if current != nil {
		for _, spec := range topology.Topics(current.GetConfig()) {
			have[spec.Name] = spec
		}
	}
	names := topology.NewNames(wanted)
	var actions, alter []Action
	for _, spec := range topology.Topics(wanted) {
		n, exists := topics[spec.Name]
		// No key maps to a journal, so that topic can grow in place, and surplus partitions are harmless. A count of 0
		// is unknown.
		growsInPlace := spec.Name == names.JournalTopic()
		if published := have[spec.Name].Partitions; exists && growsInPlace && (n == 0 || n >= published) {
			if max(n, published) < spec.Partitions {
				actions = append(actions, Action{Kind: ActionAddPartitions, Topic: spec})
			}
			n = spec.Partitions
		}
		switch {
		case !exists && have[spec.Name].Name != "" && topology.IsIrreplaceable(spec.Name):
			errs = append(errs, fmt.Errorf("topic %s has been deleted, and an empty one cannot replace it; %s",
				spec.Name, storageapi.RecoverRemedy))
		case !exists:
			actions = append(actions, Action{
				Kind: ActionCreateTopic, Topic: spec, Retention: quantity.RetentionText(topology.RetentionMs(wanted, spec.Name)),
			})
		// A count of 0 means that the topic currently has no leader. Partitions that were added to a
		// published topic cannot be removed, so they are tolerated.
		case n != 0 && n < spec.Partitions, n > spec.Partitions && have[spec.Name].Partitions != spec.Partitions:
			if len(errs) == 0 { // otherwise an earlier error is the likely cause
				errs = append(errs, fmt.Errorf("topic %s exists with %d partitions, but the configuration needs %d; %s",
					spec.Name, n, spec.Partitions, partitionsRemedy(spec, n, have[spec.Name].Name != "")))
			}
		default:
			settings := changedSettings(have[spec.Name].Config, spec.Config)
			delete(settings, kafka.SettingMinInsync) // it must wait for the new replicas; see durabilityDrift
			if len(settings) > 0 {
				alter = append(alter, Action{Kind: ActionAlterTopic, Topic: kafka.TopicSpec{Name: spec.Name, Config: settings}})
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	// A topic must exist before the version that names it. Update.Apply says why settings come last.
	if len(changes) > 0 {
		actions = append(actions, Action{Kind: ActionPublish, Version: current.GetVersion() + 1, Changes: changes})
	}
	return append(actions, alter...), nil
}

// partitionsRemedy returns the remedy for a topic that has n partitions instead of the wanted number.
func partitionsRemedy(want kafka.TopicSpec, n int, published bool) string {
	switch {
	case published && topology.IsIrreplaceable(want.Name):
		return storageapi.RecoverRemedy
	case n < want.Partitions:
		return "add the missing partitions with kafka-topics --alter"
	}
	return "set the topic's actual partition count in the platform file, or delete the topic"
}

// changedSettings returns the wanted settings whose values differ from the current ones. It ignores
// settings without a current value, which includes all settings of a topic that has not been
// published.
func changedSettings(have, want map[string]string) map[string]string {
	out := map[string]string{}
	for name, value := range want {
		if before, known := have[name]; known && before != value {
			out[name] = value
		}
	}
	return out
}

// compare describes the differences between two configurations, and returns an error for each
// change that is not allowed.
func compare(current, wanted *rkcyv1.PlatformConfig) (changes []string, errs []error) {
	if current == nil {
		for _, c := range wanted.GetConcerns() {
			changes = append(changes, addition(c))
		}
		changes = slices.Concat(changes, forfeitedKeys(nil, wanted), flowChanges(nil, wanted))
		return append([]string{fmt.Sprintf("new platform %s in %s", wanted.GetName(), wanted.GetEnvironment())}, changes...), nil
	}
	keep := func(field string, have, want any) {
		if have != want {
			errs = append(errs, fmt.Errorf("%s cannot be changed from %v to %v while the platform exists", field, have, want))
		}
	}
	change := func(field string, have, want any) {
		if have != want {
			changes = append(changes, fmt.Sprintf("%s: %v instead of %v", field, want, have))
		}
	}
	keep("name", current.GetName(), wanted.GetName())
	keep("environment", current.GetEnvironment(), wanted.GetEnvironment())
	change("replication_factor", current.GetReplicationFactor(), wanted.GetReplicationFactor())
	switch have, want := current.GetReplicationFactor(), wanted.GetReplicationFactor(); {
	case want < have:
		errs = append(errs, fmt.Errorf("replication_factor cannot be lowered from %d to %d; remove it from the platform file", have, want))
	case want > have && len(repartitionsOf(current, wanted)) > 0:
		errs = append(errs, errors.New("replication_factor and a partition count cannot be changed together; use two updates"))
	}
	change("idempotency_window", quantity.RetentionText(quantity.CeilMs(topology.IdempotencyWindow(current))),
		quantity.RetentionText(quantity.CeilMs(topology.IdempotencyWindow(wanted))))
	if have, want := topology.MessageBytes(current), topology.MessageBytes(wanted); have != want {
		changes = append(changes, fmt.Sprintf(
			"kafka.max_message_bytes: %d instead of %d, which scales the size limits of transactions and instances",
			want, have))
		if len(repartitionsOf(current, wanted)) > 0 {
			errs = append(errs, errors.New("kafka.max_message_bytes and a partition count cannot be changed together; use two updates"))
		}
	}
	change("active_processors", topology.ActiveProcessorsText(current), topology.ActiveProcessorsText(wanted))
	if current.GetActiveProcessors() != wanted.GetActiveProcessors() && wanted.GetActiveProcessors() != 1 {
		if advice := topology.RepartitionAdvice(wanted, max(2, topology.SlotCount(wanted))); advice != "" {
			changes[len(changes)-1] += " (to spread their load, " + advice + ")"
		}
	}
	change("routing", topology.Routing(current), topology.Routing(wanted))
	change("development", current.GetDevelopment(), wanted.GetDevelopment())
	for _, have := range current.GetConcerns() {
		if topology.DeletedIndex(wanted, have.GetName()) != nil { // it is among the repartitionings
			continue
		}
		want, err := topology.ConcernOf(wanted, have.GetName())
		if err != nil {
			errs = append(errs, fmt.Errorf(
				"the Concern %s cannot be removed or renamed while the platform exists: it may have transactions and data; "+
					"a release that adds a Concern must define all published ones", have.GetName()))
			continue
		}
		if text, err := indexChange(have, want); err != nil {
			errs = append(errs, err)
		} else if text != "" {
			changes = append(changes, text)
		}
		if err := checkKeyChange(have, want); err != nil {
			errs = append(errs, err)
		}
		if text := visibilityChange(have, want); text != "" {
			changes = append(changes, text)
		}
		field := func(name string) string { return "concerns[" + have.GetName() + "]." + name }
		change(field("partition_key"), topology.PartitionerOf(have), topology.PartitionerOf(want))
		change(field("retention.storage"), quantity.RetentionText(have.GetStorageRetentionMs()),
			quantity.RetentionText(want.GetStorageRetentionMs()))
		change(field("retention.dead_letter"), quantity.RetentionText(have.GetDeadLetterRetentionMs()),
			quantity.RetentionText(want.GetDeadLetterRetentionMs()))
		for _, own := range want.GetChangeHandlers() {
			if topology.ChangeHandlerOf(have, own.GetName()) == nil {
				changes = append(changes, fmt.Sprintf("add change handler %s of %s", own.GetName(), have.GetName()))
			}
		}
		for _, own := range have.GetChangeHandlers() {
			if topology.ChangeHandlerOf(want, own.GetName()) == nil {
				changes = append(changes, fmt.Sprintf("remove change handler %s of %s, for which changes are no longer retained",
					own.GetName(), have.GetName()))
			}
		}
	}
	for _, c := range wanted.GetConcerns() {
		if err := topology.CheckNotDeleted(current, c.GetName()); err != nil {
			errs = append(errs, err)
		} else if _, err := topology.ConcernOf(current, c.GetName()); err != nil {
			changes = append(changes, addition(c))
		}
	}
	changes = append(changes, callerChanges(current.GetCallers(), wanted.GetCallers())...)
	changes = append(changes, RepartitionTexts(repartitionsOf(current, wanted))...)
	changes = append(changes, forfeitedKeys(current, wanted)...)
	for _, t := range wanted.GetEventTopics() {
		switch i := slices.IndexFunc(current.GetEventTopics(), func(o *platformv1.EventTopic) bool { return o.GetName() == t.GetName() }); {
		case i < 0:
			changes = append(changes, "add events in topic "+t.GetName())
		default:
			change("events["+t.GetName()+"].partitions", current.GetEventTopics()[i].GetPartitions(), t.GetPartitions())
			change("events["+t.GetName()+"].retention", current.GetEventTopics()[i].GetRetention(), t.GetRetention())
		}
	}
	for _, t := range current.GetEventTopics() {
		if !slices.ContainsFunc(wanted.GetEventTopics(), func(o *platformv1.EventTopic) bool { return o.GetName() == t.GetName() }) {
			changes = append(changes, "remove events in topic "+t.GetName()+" (the topic is not deleted)")
		}
	}
	for _, t := range wanted.GetStorageTargets() {
		if !slices.Contains(current.GetStorageTargets(), t) {
			changes = append(changes, "add storage target "+t)
		}
	}
	for _, t := range current.GetStorageTargets() {
		if !slices.Contains(wanted.GetStorageTargets(), t) {
			changes = append(changes, "remove storage target "+t+", for which changes are no longer retained")
		}
	}
	return append(changes, flowChanges(current, wanted)...), errs
}

// visibilityChange describes how the visibility rule of a Concern differs between two versions, or returns "".
func visibilityChange(have, want *rkcyv1.ConcernConfig) string {
	before, after := have.GetVisibility(), want.GetVisibility()
	if slices.Equal(before, after) {
		return ""
	}
	text := "change the visibility rule of " + have.GetName()
	if by := access.Looser(after, before, nil); by != nil {
		text += fmt.Sprintf(", allowing end users more (%s)", strings.Join(by, " "))
	}
	// The terms do not tell whether a field is new. If it is, the running release lacks it, and so cannot expose it.
	less := access.Looser(before, after, nil)
	onlyFields := !slices.ContainsFunc(less, func(term string) bool { return !access.WithholdsField(term) })
	switch {
	case less == nil:
	case onlyFields:
		text += fmt.Sprintf(", withholding fields from end users (%s); an older release still starts if those fields are new, "+
			"but not if it has one of them", strings.Join(less, " "))
	default:
		text += fmt.Sprintf(", allowing end users less (%s), so a release that would allow them that no longer starts",
			strings.Join(less, " "))
	}
	return text
}

// flowChanges describes the differences in schedules and sources.
func flowChanges(current, wanted *rkcyv1.PlatformConfig) []string {
	return append(
		listChanges("schedule", current.GetSchedules(), wanted.GetSchedules(), func(s *platformv1.Schedule) string {
			return fmt.Sprintf("%s at %s in %s", platformfile.Action(s), s.GetCron(), s.GetTimeZone())
		}),
		listChanges("source", current.GetSources(), wanted.GetSources(), func(s *platformv1.Source) string {
			return fmt.Sprintf("%s with records of %s", s.GetMethod(), s.GetTopic())
		})...)
}

func listChanges[M interface {
	proto.Message
	GetName() string
}](kind string, current, wanted []M, text func(M) string) (changes []string) {
	had := map[string]M{}
	for _, c := range current {
		had[c.GetName()] = c
	}
	for _, w := range wanted {
		before, known := had[w.GetName()]
		delete(had, w.GetName())
		switch {
		case !known:
			changes = append(changes, fmt.Sprintf("add %s %s: %s", kind, w.GetName(), text(w)))
		case !proto.Equal(before, w):
			changes = append(changes, fmt.Sprintf("change %s %s: %s", kind, w.GetName(), text(w)))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(had)) {
		changes = append(changes, fmt.Sprintf("remove %s %s", kind, name))
	}
	return changes
}

// callerChanges describes the differences in caller limits.
func callerChanges(current, wanted []*platformv1.CallerLimit) (changes []string) {
	of := func(list []*platformv1.CallerLimit, caller string) string {
		for _, l := range list {
			if l.GetCaller() == caller {
				return CallerLimitText(l)
			}
		}
		return "no specific limit"
	}
	for _, l := range slices.Concat(wanted, current) {
		if have, want := of(current, l.GetCaller()), of(wanted, l.GetCaller()); have != want {
			changes = append(changes, fmt.Sprintf("edge.callers[%s]: %s instead of %s", l.GetCaller(), want, have))
		}
	}
	slices.Sort(changes)
	return slices.Compact(changes)
}

// CallerLimitText describes a caller limit.
func CallerLimitText(l *platformv1.CallerLimit) string {
	text := "any rate"
	if l.Rate != nil {
		text = fmt.Sprintf("%d requests per second", l.GetRate())
	}
	if l.Burst != nil {
		text += fmt.Sprintf(", %d at once", l.GetBurst())
	}
	if l.GetBudgetMs() == 0 {
		text += ", any cost"
	} else if l.BudgetMs != nil {
		text += fmt.Sprintf(", %d ms of work per second", l.GetBudgetMs())
	}
	if l.Share != nil {
		text += fmt.Sprintf(", share %d %%", l.GetShare())
	}
	return text
}

func partitionsText(n int32) string {
	if n == 1 {
		return "1 partition"
	}
	return fmt.Sprintf("%d partitions", n)
}

func addition(c *rkcyv1.ConcernConfig) string {
	text := fmt.Sprintf("add Concern %s with %s", c.GetName(), partitionsText(c.GetPartitions()))
	if c.GetPartitionKey() != 0 {
		text += fmt.Sprintf(", by %v", topology.PartitionerOf(c))
	}
	return text
}

// resolve returns the wanted configuration, completed with the values that the file does not
// determine: the replication factor, the idempotency coordinator, the generations and the start
// times of change handlers. It also checks the result against the cluster.
func resolve(wanted, current *rkcyv1.PlatformConfig, layout kafka.Layout) (*rkcyv1.PlatformConfig, error) {
	p, topics := proto.CloneOf(wanted), layout.PartitionCounts()
	// The published values precede the defaults, so that adding a broker does not change what the same file means.
	p.ReplicationFactor = cmp.Or(p.ReplicationFactor, current.GetReplicationFactor(), defaultReplication(layout))
	p.LogId, p.Recovered = cmp.Or(current.GetLogId(), uuid.NewString()), current.GetRecovered()
	p.IdempotencyCoordinator = current.GetIdempotencyCoordinator()
	if p.IdempotencyCoordinator == "" {
		if len(wanted.GetConcerns()) == 0 {
			return p, errors.New("a platform needs at least one Concern; run this command with the application's program")
		}
		p.IdempotencyCoordinator = wanted.GetConcerns()[0].GetName()
	}
	keepConcerns(p, current)
	for _, c := range p.GetConcerns() {
		resolveIndex(c, current)
		have, err := topology.ConcernOf(current, c.GetName())
		if err == nil {
			setGeneration(p, c, have, topics)
		}
		if c.Visibility == nil { // the file was not completed by the application
			c.Visibility = have.GetVisibility()
		}
		for i, own := range c.GetChangeHandlers() {
			if old := topology.ChangeHandlerOf(have, own.GetName()); old != nil {
				c.ChangeHandlers[i] = old // it keeps the start that it was given when it was added
				continue
			}
			own.SinceMs = time.Now().UnixMilli()
			own.All = own.GetAll() || have == nil // a new Concern has no old changes, so read all of them rather than rely on clocks
		}
	}
	errs := []error{checkColocation(p), checkBrokers(p, current, layout)}
	if n, most := p.GetActiveProcessors(), topology.MaxPartitionCount(p); n > most {
		errs = append(errs, fmt.Errorf("active_processors is %d, but the largest partition count is %d, so some would own nothing; %s",
			n, most, topology.RepartitionAdvice(p, n)))
	}
	for _, c := range p.GetSources() {
		if _, exists := topics[c.GetTopic()]; !exists {
			errs = append(errs,
				fmt.Errorf("the topic %s of source %s does not exist, or this Kafka user is not authorized to see it",
					c.GetTopic(), c.GetName()))
		}
	}
	return p, errors.Join(errs...)
}

// keepConcerns adds the published Concerns that p lacks, because their transactions and data must outlast a rollback. If
// p also has a new Concern, that may be an old one with a new name, so only indexes are added, and compare refuses p.
func keepConcerns(p, current *rkcyv1.PlatformConfig) {
	if len(p.GetDeletedIndexes()) < len(current.GetDeletedIndexes()) { // the list only grows
		p.DeletedIndexes = current.GetDeletedIndexes()
	}
	adds := slices.ContainsFunc(p.GetConcerns(), func(c *rkcyv1.ConcernConfig) bool {
		_, err := topology.ConcernOf(current, c.GetName())
		return err != nil && c.GetIndexOf() == ""
	})
	for _, c := range current.GetConcerns() {
		if topology.DeletedIndex(p, c.GetName()) != nil {
			continue
		}
		if _, err := topology.ConcernOf(p, c.GetName()); err != nil && (!adds || c.GetIndexOf() != "") {
			p.Concerns = append(p.Concerns, proto.CloneOf(c))
		}
	}
}

// deletionSettings lists the topic settings that control the deletion of records.
var deletionSettings = []string{"cleanup.policy", "retention.ms", "retention.bytes"}

// Drift finds the topics that need other settings: those of SettingsDrift, and those whose durability does not suit their
// replicas. It returns the correct values, by topic and setting.
func Drift(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig) (map[string]map[string]string, error) {
	layout, err := admin.Layout(ctx)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	var names []string
	specs := topology.Topics(p)
	for _, spec := range specs {
		if _, exists := layout.Topics[spec.Name]; exists {
			names = append(names, spec.Name)
		}
	}
	configs, err := admin.TopicConfigs(ctx, names)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	out := SettingsDrift(p, configs)
	for _, spec := range specs {
		if changes := durabilityDrift(spec, configs[spec.Name], layout); len(changes) > 0 {
			maps.Copy(changes, out[spec.Name])
			out[spec.Name] = changes
		}
	}
	return out, nil
}

// SettingsDrift finds the topics in configs whose deletion settings differ from p, typically because they were changed
// manually, and those whose message limit is too low. It returns the correct values, by topic and setting.
func SettingsDrift(p *rkcyv1.PlatformConfig, configs map[string]map[string]string) map[string]map[string]string {
	out := map[string]map[string]string{}
	for _, spec := range topology.Topics(p) {
		wrong := map[string]string{}
		for _, name := range deletionSettings {
			if have, known := configs[spec.Name][name]; known && have != spec.Config[name] {
				wrong[name] = spec.Config[name]
			}
		}
		if have, err := strconv.Atoi(configs[spec.Name][kafka.SettingMessageBytes]); err == nil && have < topology.MessageBytes(p) {
			wrong[kafka.SettingMessageBytes] = spec.Config[kafka.SettingMessageBytes]
		}
		if len(wrong) > 0 {
			out[spec.Name] = wrong
		}
	}
	return out
}

// Package rollout applies a platform file to the brokers: it plans the changes, creates and alters
// topics, and publishes the new version. Updates that change a partition count are applied by
// package repartition.
//
//	file ─ platformfile.Parse ─► Config ─ PrepareUpdate ─► Update ─ Apply ─► published version
package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Update is a planned change to the platform, which can be inspected before it is applied. It is
// not safe for concurrent use.
type Update struct {
	// Current is the published version, nil if there is none.
	Current *rkcyv1.PlatformVersion
	// Wanted is the configuration to publish.
	Wanted *rkcyv1.PlatformConfig
	// Actions lists the steps of the update. It is empty if the platform is up to date.
	Actions []Action
	// Reason is recorded in the audit log. It may be set before Apply.
	Reason string
	// Time is the new version's timestamp. It may be changed before Apply.
	Time time.Time
	// Warnings describes what the update leaves to the operator. Apply may add more.
	Warnings []string

	log kafka.Config
}

// PrepareUpdate compares cfg with the state of the brokers and plans the update, without changing
// anything. The error's code is Unavailable if the brokers do not respond before ctx is done,
// and FailedPrecondition if a change is not allowed.
func PrepareUpdate(ctx context.Context, log kafka.Config, cfg platformfile.Config) (*Update, error) {
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return prepare(ctx, log, cfg.Names(), func(s *registry.State) (*rkcyv1.PlatformConfig, error) {
		current := s.Current.GetConfig()
		if err := cfg.CheckMissed(current.GetSchedules()); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
		}
		wanted := inheritPartitionKeys(cfg, current).WithPublishedCounts(current)
		// This precedes the plan, whose remedy for too few partitions would make things worse without a partition key.
		if err := wanted.CheckWorkers(current); err != nil {
			return nil, txn.Errorf(errcode.FailedPrecondition, "%w", err)
		}
		return wanted.Proto(), nil
	})
}

// FirstConfig returns the configuration that the first version of a new log would have, with a new
// log ID. It ignores any published version, and changes nothing.
func FirstConfig(ctx context.Context, admin *kafka.Admin, cfg platformfile.Config) (*rkcyv1.PlatformConfig, error) {
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if err := cfg.CheckWorkers(nil); err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	layout, err := admin.Layout(ctx)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	config, err := resolve(cfg.Proto(), nil, layout)
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	return config, nil
}

// Expect returns an Aborted error unless the given version is the published one. Version 0 means
// that nothing is published.
func (u *Update) Expect(version uint64) error {
	if have := u.Current.GetVersion(); have != version {
		by := ""
		if a := u.Current.GetAuthor(); a != "" {
			by = ", by " + a
		}
		return txn.Errorf(errcode.Aborted,
			"version %d is expected, but version %d is published%s; review the changes with \"platform show --history\" first",
			version, have, by)
	}
	return nil
}

func prepare(
	ctx context.Context, log kafka.Config, names topology.Names, want func(*registry.State) (*rkcyv1.PlatformConfig, error),
) (*Update, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	layout, err := admin.Layout(ctx)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	topics := layout.PartitionCounts()
	state, err := registry.Read(ctx, log, names)
	if err != nil {
		return nil, err
	}
	wanted, err := want(state)
	if err != nil {
		return nil, err
	}
	if err := checkLog(ctx, admin, names, state.Current, topics); err != nil {
		return nil, err
	}
	if err := checkUnique(state, wanted); err != nil {
		return nil, err
	}
	u := &Update{log: log, Current: state.Current, Time: time.Now()}
	var resolveErr, planErr error
	u.Wanted, resolveErr = resolve(wanted, u.Current.GetConfig(), layout)
	u.Actions, planErr = Plan(u.Current, u.Wanted, topics)
	switch {
	case resolveErr == nil && planErr == nil:
		if err := u.restoreSettings(ctx, admin); err != nil {
			return nil, err
		}
		if err := u.checkPolicy(ctx, admin); err != nil {
			return nil, err
		}
		if err := u.planReplicas(ctx, admin, layout); err != nil {
			return nil, err
		}
		u.planZoneJournals(ctx, admin, layout)
		return u, nil
	case resolveErr == nil:
		return nil, planErr // already has an error code
	}
	if e, ok := errors.AsType[*txn.Error](planErr); ok { // its code would appear in the middle of the joined message
		planErr = errors.New(e.Message)
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "%w", errors.Join(resolveErr, planErr))
}

// checkPolicy returns an error if the brokers would refuse to create or change a topic. A change would otherwise be
// refused only after the version has been published.
func (u *Update) checkPolicy(ctx context.Context, admin *kafka.Admin) error {
	specs := map[ActionKind][]kafka.TopicSpec{}
	for _, a := range u.Actions {
		specs[a.Kind] = append(specs[a.Kind], a.Topic)
	}
	err := admin.ValidateTopics(ctx, specs[ActionCreateTopic], specs[ActionAlterTopic])
	if errors.Is(err, kafka.ErrRefused) { // the most common cause has a more precise error
		return cmp.Or(CheckMessageLimit(ctx, u.log, u.Wanted), err)
	}
	return nil // Apply reports other errors. A principal that may not change topics can still preview an update
}

// checkLog returns a FailedPrecondition error if an irreplaceable topic was recreated, or if the
// platform topic was lost after the platform had run. Publishing a new version would hide that loss.
// current is nil if nothing is published.
func checkLog(ctx context.Context, admin *kafka.Admin, names topology.Names, current *rkcyv1.PlatformVersion, topics map[string]int) error {
	cutTopic := logrecord.TopicPartition{Topic: names.CutTopic()}
	if current != nil || topics[cutTopic.Topic] == 0 {
		return registry.CheckTopics(ctx, admin, current)
	}
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{cutTopic})
	if err != nil {
		return kafka.Unavailable(err)
	}
	if ends[cutTopic] > 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"the platform has run on these brokers, but topic %s or its records have been deleted; %s",
			names.PlatformTopic(), storageapi.RecoverRemedy)
	}
	return nil
}

// driftTimeout limits the time that an update waits for the settings of the topics.
const driftTimeout = 5 * time.Second

// restoreSettings adds actions to the update that reset topic settings which differ from the published
// configuration, typically after a manual change; see Drift. It adds none if the settings cannot be read, in
// which case the "status" command reports any differences later.
func (u *Update) restoreSettings(ctx context.Context, admin *kafka.Admin) error {
	if u.Current == nil {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, driftTimeout)
	defer cancel()
	drift, err := Drift(limited, admin, u.Wanted)
	if err != nil && !kafka.IsDenied(err) {
		if ctx.Err() != nil {
			return err
		}
		u.log.WithDefaults().Logger.Warn(
			"cannot read the topic settings, so this update does not restore those that were changed manually", "error", err)
	}
	for _, topic := range slices.Sorted(maps.Keys(drift)) {
		if i := slices.IndexFunc(u.Actions, func(a Action) bool { return a.Kind == ActionAlterTopic && a.Topic.Name == topic }); i >= 0 {
			maps.Copy(u.Actions[i].Topic.Config, drift[topic])
		} else {
			u.Actions = append(u.Actions, Action{Kind: ActionAlterTopic, Topic: kafka.TopicSpec{Name: topic, Config: drift[topic]}})
		}
	}
	return nil
}

// Check returns an error if Apply would reject the update, and changes nothing. It does not test a
// new message limit, because that requires writing to the brokers.
func (u *Update) Check() error {
	if r := u.Repartitions(); len(r) > 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"%s: a partition count can be changed only with the command \"platform update\"; nothing was changed",
			strings.Join(RepartitionTexts(r), "; "))
	}
	return nil
}

// Apply performs the actions and returns the published version. Every action is idempotent, so
// after a failure, prepare and apply the update again. If two updates publish concurrently, one
// fails with code Aborted.
func (u *Update) Apply(ctx context.Context, author string) (*rkcyv1.PlatformVersion, error) {
	if err := u.Check(); err != nil {
		return nil, err
	}
	var specs, grown []kafka.TopicSpec
	settings := map[string]map[string]string{}
	var assignments []kafka.Assignment
	publish := false
	for _, a := range u.Actions {
		switch a.Kind {
		case ActionCreateTopic:
			specs = append(specs, a.Topic)
		case ActionAddPartitions:
			grown = append(grown, a.Topic)
		case ActionAlterTopic:
			settings[a.Topic.Name] = maps.Clone(a.Topic.Config)
		case ActionAddReplicas:
			assignments = a.Assignments
		case ActionPublish:
			publish = true
		case ActionAddZoneJournals: // the other actions can also call for it, so it is planned again below
		}
	}
	admin, err := kafka.NewAdmin(u.log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	recheck, err := u.prepareMessageLimit(ctx, admin, settings)
	if err != nil {
		return nil, err
	}
	if _, err := admin.EnsureTopics(ctx, specs); err != nil {
		return nil, kafka.Unavailable(err)
	}
	for _, spec := range grown {
		if err := admin.Grow(ctx, kafka.Growth{Topic: spec.Name, Count: spec.Partitions}); err != nil {
			return nil, kafka.Unavailable(err)
		}
	}
	version := u.Current
	if publish {
		version = &rkcyv1.PlatformVersion{
			Version: u.Current.GetVersion() + 1, Config: u.Wanted, TimeMs: quantity.FloorUnixMs(u.Time), Author: author,
			Reason: u.Reason,
		}
		if err := recheck(); err != nil {
			return nil, err
		}
		if err := registry.Publish(ctx, u.log, version); err != nil {
			return nil, err
		}
	}
	// Alter topics only after publishing, so that the loser of two concurrent updates changes
	// nothing.
	if err := admin.AlterTopics(ctx, settings); err != nil {
		return nil, kafka.Unavailable(fmt.Errorf(
			"version %d is published, but the topic settings could not be changed; maintenance will apply them later: %w",
			version.GetVersion(), err))
	}
	u.reassign(ctx, admin, assignments)
	if err := AddZoneJournals(ctx, admin, u.Wanted); err != nil {
		u.Warnings = append(u.Warnings, err.Error())
	}
	return version, nil
}

// Changes describes the differences between two configurations, including those that an update
// would reject. from may be nil.
func Changes(from, to *rkcyv1.PlatformConfig) []string {
	changes, errs := compare(from, to)
	for _, f := range errs {
		changes = append(changes, f.Error())
	}
	return slices.Clip(changes)
}

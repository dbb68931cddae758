// Package rollout brings the brokers in line with a platform file: it plans the changes, creates and alters
// topics, and publishes the new version. Package repartition does the updates that move data.
//
//	file ─ platformfile.Parse ─► Config ─ PrepareUpdate ─► Update ─ Apply ─► published version
package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Update is a change of the platform that was prepared and can be looked at
// before it is applied. It is used by one goroutine.
type Update struct {
	// Current is the published version, nil if there is none.
	Current *rkcyv1.PlatformVersion
	// Wanted is what will be published.
	Wanted *rkcyv1.PlatformConfig
	// Actions is what has to be done. Empty: everything is as wanted.
	Actions []Action
	// Reason is why, for the audit log, and Time is when it is published. They may be set
	// before Apply.
	Reason string
	Time   time.Time

	log        kafka.Config
	rollbackTo uint64
}

// PrepareUpdate looks at the brokers and plans how to get from what is there to
// what cfg wants. It changes nothing. Errors have errcode.Unavailable while the
// brokers are away (bounded by ctx), errcode.FailedPrecondition for a change that
// cannot be made, and name everything that is wrong with it. errcode.Aborted says that
// the file was written for another version than the published one.
func PrepareUpdate(ctx context.Context, log kafka.Config, cfg platformfile.Config) (*Update, error) {
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return prepare(ctx, log, cfg.Names(), func(s *registry.State) (*rkcyv1.PlatformConfig, error) {
		if cfg.GetVersion() != 0 {
			if err := expect(s, uint64(cfg.GetVersion())); err != nil { //nolint:gosec // validated
				return nil, err
			}
		}
		return cfg.Proto(), nil
	})
}

// PrepareRollback plans how to get back to the configuration of an earlier
// version, which is published again as a new one.
func PrepareRollback(ctx context.Context, log kafka.Config, names topology.Names, version uint64) (*Update, error) {
	u, err := prepare(ctx, log, names, func(s *registry.State) (*rkcyv1.PlatformConfig, error) {
		switch v := s.Version(version); {
		case s.Current == nil:
			return nil, txn.Errorf(errcode.NotFound, "platform %s has no configuration in environment %s, so there is nothing to go back to",
				names.Platform, names.Environment)
		case v == nil:
			return nil, txn.Errorf(errcode.NotFound, "there is no version %d; there are %d to %d", version, s.Versions[0].GetVersion(), s.Current.GetVersion())
		case v == s.Current:
			return nil, txn.Errorf(errcode.FailedPrecondition, "version %d is the published one", version)
		default:
			return proto.CloneOf(v.GetConfig()), nil
		}
	})
	if u != nil {
		u.rollbackTo = version
	}
	return u, err
}

// Expect refuses the update, with errcode.Aborted, if another version than the given
// one is published. 0 stands for none.
func (u *Update) Expect(version uint64) error {
	return expect(&registry.State{Current: u.Current}, version)
}

func expect(s *registry.State, version uint64) error {
	if have := s.Current.GetVersion(); have != version {
		by := ""
		if a := s.Current.GetAuthor(); a != "" {
			by = ", by " + a
		}
		return txn.Errorf(errcode.Aborted, "version %d is expected, but version %d is published%s; look at the difference first", version, have, by)
	}
	return nil
}

func prepare(ctx context.Context, log kafka.Config, names topology.Names, want func(*registry.State) (*rkcyv1.PlatformConfig, error)) (*Update, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	brokers, err := admin.Brokers(ctx)
	if err != nil {
		return nil, registry.Unavailable(err)
	}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return nil, registry.Unavailable(err)
	}
	state, err := registry.Read(ctx, log, names)
	if err != nil {
		return nil, err
	}
	wanted, err := want(state)
	if err != nil {
		return nil, err
	}
	u := &Update{log: log, Current: state.Current, Time: time.Now()}
	var unfit, unplanned error
	u.Wanted, unfit = resolve(wanted, u.Current.GetConfig(), brokers, topics)
	u.Actions, unplanned = Plan(u.Current, u.Wanted, topics)
	switch {
	case unfit == nil && unplanned == nil:
		return u, nil
	case unfit == nil:
		return nil, unplanned // which has its code
	}
	if e, ok := errors.AsType[*txn.Error](unplanned); ok {
		unplanned = errors.New(e.Message)
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "%w", errors.Join(unfit, unplanned))
}

// Apply does what is planned, and returns the version that is then published.
// Every step can be repeated: after a failure, prepare and apply again. When
// somebody else publishes at the same time, one of the two gets errcode.Aborted.
func (u *Update) Apply(ctx context.Context, author string) (*rkcyv1.PlatformVersion, error) {
	if r := u.Repartitions(); len(r) > 0 {
		return nil, errNotHere(r)
	}
	var specs []kafka.TopicSpec
	settings := map[string]map[string]string{}
	publish := false
	for _, a := range u.Actions {
		switch a.Kind {
		case ActionCreateTopic:
			specs = append(specs, a.Topic)
		case ActionAlterTopic:
			settings[a.Topic.Name] = a.Topic.Config
		case ActionPublish:
			publish = true
		}
	}
	admin, err := kafka.NewAdmin(u.log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(ctx, specs); err != nil {
		return nil, registry.Unavailable(err)
	}
	version := u.Current
	if publish {
		version = &rkcyv1.PlatformVersion{
			Version: u.Current.GetVersion() + 1, Config: u.Wanted, TimeMs: u.Time.UnixMilli(), Author: author,
			Reason: u.Reason, RollbackTo: u.rollbackTo,
		}
		if err := registry.Publish(ctx, u.log, version); err != nil {
			return nil, err
		}
	}
	// Settings change after the version has won: the loser of two updates must not
	// have changed anything that the winner did not want.
	if err := admin.AlterTopics(ctx, settings); err != nil {
		return nil, registry.Unavailable(fmt.Errorf("version %d is published, but settings of topics are not changed yet; the process that does the chores, admin if there is one, changes them: %w", version.GetVersion(), err))
	}
	return version, nil
}

// Changes says in what a configuration differs from another, nil for none.
func Changes(from, to *rkcyv1.PlatformConfig) []string {
	changes, faults := compare(from, to)
	for _, f := range faults {
		changes = append(changes, f.Error())
	}
	return slices.Clip(changes)
}

package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Removal is the planned deletion of a platform.
type Removal struct {
	// Version is the published version. PrepareDeletion leaves it nil.
	Version *rkcyv1.PlatformVersion
	// Topics are the platform's topics, sorted.
	Topics []string
	// Groups are the platform's consumer groups.
	Groups []string

	log   kafka.Config
	names topology.Names
}

// PrepareRemoval plans the deletion of a platform without changing anything. It returns a
// FailedPrecondition error unless the published version is marked as a development platform and no
// process is running.
func PrepareRemoval(ctx context.Context, log kafka.Config, names topology.Names) (*Removal, error) {
	version, err := registry.Current(ctx, log, names)
	if err != nil {
		return nil, err
	}
	if !version.GetConfig().GetDevelopment() {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"platform %s in %s cannot be deleted, because version %d does not have development: true",
			names.Platform, names.Environment, version.GetVersion())
	}
	r, err := PrepareDeletion(ctx, log, names)
	if err != nil {
		return nil, err
	}
	r.Version = version
	return r, nil
}

// PrepareDeletion plans the deletion of a platform's topics and consumer groups without changing anything.
// Unlike PrepareRemoval, it accepts any platform, even one that is not published or not marked for
// development. The caller may remove entries from the result's Topics and Groups to exclude them from the
// deletion.
func PrepareDeletion(ctx context.Context, log kafka.Config, names topology.Names) (*Removal, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	r := &Removal{log: log, names: names}
	topics, err := admin.Topics(ctx)
	if err != nil {
		return nil, registry.Unavailable(err)
	}
	for topic := range topics {
		if p, e, _, _, _, ok := topology.ParseTopic(topic); ok && p == names.Platform && e == names.Environment {
			r.Topics = append(r.Topics, topic)
		}
	}
	slices.Sort(r.Topics)
	groups, err := admin.Groups(ctx, names.Prefix()+".")
	if err != nil {
		return nil, registry.Unavailable(err)
	}
	r.Groups = groups
	infos, err := admin.DescribeGroups(ctx, groups)
	if err != nil {
		return nil, registry.Unavailable(err)
	}
	running := map[string]bool{}
	for _, info := range infos {
		for _, m := range info.Members {
			client, _, _ := strings.Cut(m.ClientID, registry.MemberMark)
			running[client] = true
		}
	}
	if len(running) > 0 {
		var who []string
		for client := range running {
			who = append(who, client)
		}
		slices.Sort(who)
		return nil, txn.Errorf(errcode.FailedPrecondition, "processes of platform %s are still running: %s; stop them first",
			names.Platform, strings.Join(who, ", "))
	}
	return r, nil
}

// Apply deletes the groups and topics. The platform topic is deleted last, so that the removal can
// be repeated after a failure.
func (r *Removal) Apply(ctx context.Context) error {
	admin, err := kafka.NewAdmin(r.log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := admin.DeleteGroups(ctx, r.Groups); err != nil {
		return registry.Unavailable(err)
	}
	last := r.names.PlatformTopic()
	others := slices.DeleteFunc(slices.Clone(r.Topics), func(t string) bool { return t == last })
	if err := admin.DeleteTopics(ctx, others); err != nil {
		return registry.Unavailable(err)
	}
	if err := admin.DeleteTopics(ctx, []string{last}); err != nil {
		return registry.Unavailable(fmt.Errorf("platform topic: %w", err))
	}
	return nil
}

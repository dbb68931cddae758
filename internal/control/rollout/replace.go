package rollout

import (
	"context"
	"fmt"
	"maps"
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
		return nil, kafka.Unavailable(err)
	}
	for topic := range topics {
		if p, e, _, _, _, ok := topology.ParseTopic(topic); ok && p == names.Platform && e == names.Environment {
			r.Topics = append(r.Topics, topic)
		}
	}
	slices.Sort(r.Topics)
	groups, err := admin.Groups(ctx, names.Prefix()+".")
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	r.Groups = groups
	infos, err := admin.DescribeGroups(ctx, groups)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	running := map[string]bool{}
	for _, info := range infos {
		for _, m := range info.Members {
			running[m.ClientID] = true
		}
	}
	if len(running) > 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"processes of platform %s are still running: %s; stop them first, or wait 30 s if they have crashed",
			names.Platform, strings.Join(slices.Sorted(maps.Keys(running)), ", "))
	}
	return r, nil
}

// CheckReplacement returns an error unless the brokers allow both the removal, and the creation of the topics of next
// afterwards. Call it before destroying anything. It changes nothing, apart from using a temporary topic.
func (r *Removal) CheckReplacement(ctx context.Context, next *rkcyv1.PlatformConfig) error {
	admin, err := kafka.NewAdmin(r.log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := r.checkDeletion(ctx, admin); err != nil {
		return kafka.Unavailable(fmt.Errorf("the old log could not be deleted, so it was left as it is: %w", err))
	}
	if err := CheckMessageLimit(ctx, r.log, next); err != nil {
		return err
	}
	existing, err := admin.Topics(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	var specs []kafka.TopicSpec
	seen := map[string]bool{}
	for _, spec := range topology.Topics(next) {
		if slices.Contains(r.Topics, spec.Name) {
			// A replacement of the same size takes no more of a partition quota, so ask about only one of each shape.
			shape := fmt.Sprint(spec.Partitions, spec.Config)
			if seen[shape] && spec.Partitions <= existing[spec.Name] {
				continue
			}
			seen[shape] = true
			spec.Name = standIn(spec.Name) // the brokers do not examine a topic that already exists
		}
		specs = append(specs, spec)
	}
	if err := admin.ValidateTopics(ctx, specs, nil); err != nil {
		return kafka.Unavailable(fmt.Errorf("the new log could not be created, so nothing was deleted: %w", err))
	}
	return nil
}

// checkDeletion returns an error if the brokers would reject a request of Apply. They cannot validate a deletion, so it
// deletes a group and a topic that do not exist.
func (r *Removal) checkDeletion(ctx context.Context, admin *kafka.Admin) error {
	if len(r.Groups) > 0 {
		if err := admin.DeleteGroups(ctx, []string{r.names.Prefix() + ".probe"}); err != nil {
			return err
		}
	}
	if len(r.Topics) == 0 {
		return nil
	}
	if err := admin.CheckAllowed(ctx, r.Topics, "Delete", "Read", "Write"); err != nil {
		return err
	}
	return admin.DeleteTopics(ctx, []string{standIn(r.names.PlatformTopic())})
}

// standIn returns the name of a platform's topic in generation 0, which never exists, but has the same ACLs.
func standIn(topic string) string {
	platform, environment, concern, kind, _, _ := topology.ParseTopic(topic)
	return topology.TopicName(platform, environment, concern, kind, 0)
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
		return kafka.Unavailable(err)
	}
	last := r.names.PlatformTopic()
	others := slices.DeleteFunc(slices.Clone(r.Topics), func(t string) bool { return t == last })
	if err := admin.DeleteTopics(ctx, others); err != nil {
		return kafka.Unavailable(err)
	}
	if err := admin.DeleteTopics(ctx, []string{last}); err != nil {
		return kafka.Unavailable(fmt.Errorf("platform topic: %w", err))
	}
	return nil
}

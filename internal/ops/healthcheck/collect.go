package healthcheck

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// describeTimeout limits each query that the check can do without. The status is needed most while a broker is down, so
// their failures are only warnings.
const describeTimeout = 5 * time.Second

// collector asks the brokers and the databases for the facts.
type collector struct {
	*facts
	admin *kafka.Admin
	// figures asks for the exact lags. No problem may depend on them.
	figures bool
}

func (col *collector) collect(ctx context.Context) (err error) {
	col.topics, err = col.admin.Topics(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	col.brokers, err = col.admin.Brokers(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}

	// Run the queries concurrently, because most of their time is spent connecting. Each sets different facts.
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		col.state, err = col.cfg.State(groupCtx)
		return err
	})
	group.Go(func() error {
		col.databases = col.readDatabases(groupCtx)
		return col.measure(groupCtx, col.databases)
	})
	group.Go(func() (err error) {
		col.alive, err = registry.Alive(groupCtx, col.admin, col.cfg.Router.Names())
		return err
	})
	group.Go(func() error {
		col.drift = describe(groupCtx, func(ctx context.Context) (topicSettings, error) {
			return rollout.Drift(ctx, col.admin, col.cfg.Router.Config())
		})
		col.replicas = describe(groupCtx, col.admin.TopicReplicas)
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}

	col.dropDeadMembers()
	col.compareTopicIDs(ctx)
	col.readSourceSettings(ctx)
	if col.deep {
		col.settings = describe(ctx, col.readSettings)
		if col.cfg.CheckFile != nil {
			col.fileProblems = col.cfg.CheckFile(ctx)
		}
	}
	return nil
}

// dropDeadMembers removes the members of dead processes from the described groups. If no other process is left to remove
// them, the brokers list them until their long sessions expire.
func (col *collector) dropDeadMembers() {
	for name, group := range col.positions.groups {
		group.Members = slices.DeleteFunc(group.Members, func(m kafka.GroupMember) bool { return m.Process != "" && !col.alive[m.Process] })
		col.positions.groups[name] = group
	}
}

// describe runs a query for at most describeTimeout.
func describe[T any](ctx context.Context, query func(context.Context) (T, error)) answer[T] {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	value, err := query(ctx)
	return answer[T]{value, err}
}

func (col *collector) compareTopicIDs(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	col.topicIDs = registry.CheckTopics(ctx, col.admin, col.state.Current)
}

// readSettings returns the settings of the platform's topics.
func (col *collector) readSettings(ctx context.Context) (topicSettings, error) {
	var topics []string
	for _, spec := range topology.Topics(col.cfg.Router.Config()) {
		if col.topics[spec.Name] > 0 {
			topics = append(topics, spec.Name)
		}
	}
	return col.admin.TopicConfigs(ctx, topics)
}

func (col *collector) readSourceSettings(ctx context.Context) {
	col.sourceSettings = topicSettings{}
	for _, source := range col.cfg.Router.Config().GetSources() {
		topic := source.GetTopic()
		if col.topics[topic] == 0 {
			continue
		}
		if settings, err := col.admin.TopicConfigs(ctx, []string{topic}); err == nil { // the topic's owner need not allow this query
			col.sourceSettings[topic] = settings[topic]
		}
	}
}

package healthcheck

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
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
	col.layout, err = col.admin.Layout(ctx)
	if err != nil {
		return kafka.Unavailable(err)
	}
	col.topics = col.layout.PartitionCounts()
	leaderless := slices.DeleteFunc(col.neededTopics(), func(topic string) bool { return !col.layout.LacksLeader(topic) })
	if slices.Contains(leaderless, kafka.OffsetsTopic) {
		// A query about a group without a coordinator never ends. Our groups may have other coordinators, so try briefly.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 2*describeTimeout)
		defer cancel()
	}
	err = col.query(ctx)
	if err != nil && len(leaderless) > 0 {
		return kafka.Unavailable(fmt.Errorf("the platform cannot be checked, because partitions of %s have no leader; %s: %s",
			col.topicsText(leaderless), col.startBrokers(), txn.AsError(err).Message))
	}
	return err
}

// query collects the facts other than the layout.
func (col *collector) query(ctx context.Context) error {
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
		col.settings = describe(groupCtx, func(ctx context.Context) (topicSettings, error) {
			return col.admin.TopicConfigs(ctx, col.ownTopics())
		})
		return nil
	})
	group.Go(func() error {
		col.foreignSettings = describe(groupCtx, col.readForeignSettings).value
		return nil
	})
	group.Go(func() error {
		col.machines = describe(groupCtx, col.admin.Machines)
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}

	col.dropDeadMembers()
	col.compareTopicIDs(ctx)
	if col.deep && col.cfg.CheckFile != nil {
		col.fileProblems = col.cfg.CheckFile(ctx)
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

// readForeignSettings asks about each topic separately and ignores failures, because its owner need not allow the query.
func (col *collector) readForeignSettings(ctx context.Context) (topicSettings, error) {
	out := topicSettings{}
	for _, topic := range slices.Concat(col.internalTopics(), col.sourceTopics()) {
		if settings, err := col.admin.TopicConfigs(ctx, []string{topic}); err == nil {
			out[topic] = settings[topic]
		}
	}
	return out, ctx.Err()
}

package healthcheck

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// unreachable is the state of a database whose check has failed without naming a problem.
const unreachable = "unreachable"

// readDatabases checks all storage targets concurrently.
func (col *collector) readDatabases(ctx context.Context) []databaseState {
	states := make([]databaseState, len(col.cfg.Databases))
	var group sync.WaitGroup
	for i, d := range col.cfg.Databases {
		own := &states[i]
		own.status = &adminv1.DatabaseStatus{Target: d.Target, Address: d.Address, State: "not checked"}
		if d.Check == nil {
			continue
		}
		group.Go(func() {
			if d.Written != nil {
				limited, cancel := context.WithTimeout(ctx, describeTimeout)
				own.written, _ = d.Written(limited, col.admin) // measure reads the same group, and fails too
				cancel()
			}
			position, problems, err := d.Check(ctx, col.cfg.Router.Config(), col.deep)
			if err == nil {
				// If its offsets refer to other topics, it has applied no changes.
				if position.Log != topology.LogOf(col.cfg.Router.Config()) {
					position = storageapi.Position{}
				}
				own.status.State, own.position, own.problems = "reachable", &position, problems
				return
			}
			if len(problems) > 0 { // they explain the error
				own.status.State, own.problems = "reachable", problems
				return
			}
			own.status.State = unreachable
			if d.Address != "" {
				own.status.Error = err.Error()
			}
		})
	}
	group.Wait()
	return states
}

// useDatabases replaces the consumer group offsets of storage targets with the applied offsets stored in
// their databases.
func (col *collector) useDatabases(databases []databaseState) {
	for _, d := range databases {
		if d.position == nil {
			continue
		}
		group := col.cfg.Router.Names().TargetGroup(d.status.GetTarget())
		for tp := range col.positions.committed[group] {
			_, _, concern, _, generation, _ := topology.ParseTopic(tp.Topic)
			at := d.position.Applied[storageapi.Partition{Concern: concern, Generation: generation, Partition: tp.Partition}]
			col.positions.committed[group][tp], col.positions.appliedSequence[group][tp] = at.Next, at.Number
		}
	}
}

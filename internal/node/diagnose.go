package node

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// diagnose tries what the requests of the edge depend on: the partitions, and the tables of the primary database.
func (e *edgeRole) diagnose(ctx context.Context, router *topology.Router) monitor.Diagnosis {
	tables := make(chan monitor.Diagnosis, 1)
	go func() { tables <- e.diagnoseTables(ctx) }()
	partitions := e.diagnosePartitions(ctx, router)
	return cmp.Or(<-tables, partitions)
}

func (e *edgeRole) diagnoseTables(ctx context.Context) (none monitor.Diagnosis) {
	db, ok := e.targets[e.cfg.Platform.Primary().GetName()].(*pg.Target)
	if !ok { // the edge has no address for it, or a test keeps it in memory
		return none
	}
	limited, cancel := context.WithTimeout(ctx, databaseTimeout)
	locked, _ := db.LockedTables(limited) // CheckReads fails too
	cancel()
	if len(locked) > 0 {
		return monitor.Diagnosis{Cause: strings.Join(locked, "; "), Remedy: pg.LockRemedy}
	}
	err := pg.CheckReads(ctx, db)
	if err == nil {
		return none
	}
	e.cfg.Logger.WarnContext(ctx, "requests have failed, and the primary database cannot be read", "error", err)
	const unreadable = "the primary database cannot be read: "
	if cause, remedy := pgtable.Diagnose(err); cause != "" {
		return monitor.Diagnosis{Cause: unreadable + cause, Remedy: remedy}
	}
	public, _ := txnstate.Redact(err)
	return monitor.Diagnosis{
		Cause: unreadable + public.Message, Remedy: "check that the database is running; the log of that process has the error",
	}
}

const (
	// maxDiagnosed limits the number of partitions that diagnosePartitions waits for at once.
	maxDiagnosed = 64
	// maxSkew is how far a processor's clock may be ahead before it counts as a cause of missed deadlines.
	maxSkew = time.Second
)

// diagnosePartitions asks every partition for its position, and describes the first one that fails.
func (e *edgeRole) diagnosePartitions(ctx context.Context, router *topology.Router) (found monitor.Diagnosis) {
	client, err := e.runner.Client()
	if err != nil { // the edge is starting, and the errors of its requests say so
		return found
	}
	var first sync.Once
	var group errgroup.Group
	group.SetLimit(maxDiagnosed)
	for _, c := range router.Config().GetConcerns() {
		for p := range c.GetPartitions() {
			group.Go(func() error {
				response, err := client.Position(ctx, router.Names().ProcessTopic(c.GetName()), p)
				var cause, remedy string
				switch code, skew := txn.CodeOf(err), time.UnixMilli(response.GetEndedMs()).Sub(e.cfg.Now()); {
				case code == errcode.ResourceExhausted:
					cause, remedy = "cannot be reached: "+txn.AsError(err).Message, "follow the runbook edge-shedding"
				case err != nil && code != errcode.Aborted: // Aborted means that the Concern was repartitioned
					cause = "does not respond"
					remedy = "check that the brokers are reachable and accept writes, and that the partition has an owner and is not paused"
				case skew > maxSkew:
					cause, remedy = fmt.Sprintf("has a clock that is %v ahead of the edge's", skew.Round(time.Second)),
						"synchronize the clocks"
				default:
					return nil
				}
				first.Do(func() {
					found = monitor.Diagnosis{Cause: fmt.Sprintf("%s[%d] %s", c.GetName(), p, cause), Remedy: remedy}
				})
				return nil
			})
		}
	}
	_ = group.Wait() // the functions return no errors
	return found
}

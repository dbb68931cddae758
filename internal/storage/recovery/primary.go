package recovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/backup"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgdump"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// progressInterval is the minimum time between the progress messages of a replay.
const progressInterval = 5 * time.Second

// readPrimary sets p.Start and p.Restores. If a backup is given, the database must be empty, or already
// contain that backup from an earlier attempt or from "db restore". A database that is ahead of the
// backup is accepted only if the log is to be replayed.
func (p *Plan) readPrimary(ctx context.Context) (err error) {
	target, b := p.database(), p.cfg.Backup
	if b == nil {
		if target.Dumps().CheckEmpty(ctx) == nil {
			return errUnused
		}
		p.Start, err = p.primaryPosition(ctx)
		return err
	}
	refusal := b.CheckRestore(ctx, target)
	if !errors.Is(refusal, pgdump.ErrNotEmpty) { // the database is empty, or there is another reason to refuse
		p.Start, p.Restores = b.Position(), true
		return refusal
	}
	at, err := target.Position(ctx)
	switch want := b.Position(); {
	case err != nil, at.Log != want.Log, at.CutNumber < want.CutNumber: // the database has something other than this backup
		return refusal
	case at.CutNumber > want.CutNumber && !p.cfg.Replay:
		return txn.Errorf(errcode.FailedPrecondition, "the database is at %s, so it is more recent than the backup at %s; "+
			"omit --backup to recover from the database, or restore to an empty database to discard the later transactions",
			writer.Moment(at), writer.Moment(want))
	}
	p.Start, err = p.primaryPosition(ctx)
	return err
}

// errUnused is the error for a primary database that is not bound to any log.
var errUnused = txn.Errorf(errcode.FailedPrecondition,
	"no platform has written to the database, so there is nothing to recover from; "+
		"correct its address, or use --backup with an empty database")

// primaryPosition returns the position of the primary database, which must have all migrations and
// match the program.
func (p *Plan) primaryPosition(ctx context.Context) (storageapi.Position, error) {
	target := p.database()
	switch err := pg.CheckMigrated(ctx, target, p.cfg.Migrations); {
	case errors.Is(err, pg.ErrNotMigrated) && p.cfg.Replay:
		return storageapi.Position{}, fmt.Errorf("%w; %s", err, backup.MigrationWarning)
	case err != nil:
		return storageapi.Position{}, err
	}
	return target.Position(ctx)
}

// planReplay sets p.From, the position from which the new log starts, and p.Replay if the old log is to
// be replayed. state is that of the old log.
func (p *Plan) planReplay(ctx context.Context, state *registry.State) (err error) {
	p.From = p.Start
	switch until := p.cfg.Until; {
	case !p.cfg.Replay:
		return nil
	case p.Start.Diverged == unfinished: // an earlier recovery was interrupted, and may have deleted the old log
		if !until.IsZero() && p.Start.Time.After(until) {
			return txn.Errorf(errcode.FailedPrecondition,
				"an interrupted recovery has left the database at %s, which is past %s; omit --until to finish that recovery",
				writer.Moment(p.Start), until.Format(time.RFC3339Nano))
		}
		p.Warnings = append(p.Warnings,
			"an interrupted recovery has already detached the database from its log, so nothing more is replayed")
		return nil
	case p.old != p.Start.Log:
		return txn.Errorf(errcode.FailedPrecondition, "the brokers do not have the log of the database, %v, so it cannot "+
			"be replayed; correct their address, use a backup from after the last recovery, or omit --until", p.Start.Log)
	}
	last := time.Now()
	p.step = "reading the log"
	p.Replay, err = writer.PlanReplay(ctx, writer.ReplayConfig{
		Stream: p.cfg.Log, State: state, From: p.Start, Until: p.cfg.Until,
		Progress: func(at storageapi.Position) {
			if time.Since(last) > progressInterval {
				last = time.Now()
				p.cfg.Progress(p.step + ": " + writer.Moment(at))
			}
		},
	})
	if err != nil {
		return err
	}
	p.From = p.Replay.To
	if p.Replay.Damage != nil {
		p.Warnings = append(p.Warnings, "the replay stops before the end of the log: "+p.Replay.Damage.Error())
	}
	return nil
}

// plannedPending returns the pending transactions that the primary database will have at From.
func (p *Plan) plannedPending(ctx context.Context) (pending []*rkcyv1.SuspendedVisit, err error) {
	if p.Restores {
		pending, err = p.cfg.Backup.Dump().Pending(ctx)
	} else {
		pending, err = p.pending(ctx)
	}
	if err != nil || p.Replay == nil {
		return pending, err
	}
	return p.Replay.Pending(pending), nil
}

// plannedCalls returns the number of scheduled calls that the primary database will have at From, by Concern. With a
// replay, that is an upper bound, because only the rows could tell which of its changes replace or remove a call.
func (p *Plan) plannedCalls(ctx context.Context) (map[string]int64, error) {
	read := p.database().CallTotals
	if p.Restores {
		read = p.cfg.Backup.Dump().CallTotals
	}
	totals, err := read(ctx)
	calls := map[string]int64{}
	if p.Replay != nil {
		maps.Copy(calls, p.Replay.Calls())
	}
	for concern, t := range totals {
		calls[concern] += t.Calls
	}
	return calls, err
}

// discardCalls records the given number of scheduled calls as lost.
func (p *Plan) discardCalls(ctx context.Context, n int64) error {
	if n == 0 {
		return nil
	}
	p.Losses.Known = append(p.Losses.Known, "scheduled calls in the database that will not run: "+p.CallCount(n))
	if p.Restores || p.Replay != nil { // the database does not have them yet
		return nil
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	var ids []string
	err := p.database().EachCall(reading, func(call *rkcyv1.Transaction) error {
		if id, err := txnstate.IDFromBytes(call.GetId()); err == nil {
			ids = append(ids, id.String())
		}
		if len(ids) == maxListed {
			stop() // or the remaining rows would be read anyway
		}
		return reading.Err()
	})
	if len(ids) < maxListed && err != nil { // otherwise the error is the result of stop
		return err
	}
	p.Losses.list(ids)
	return nil
}

// CallCount formats a number of scheduled calls, which is only an upper bound if the log is replayed.
func (p *Plan) CallCount(n int64) string {
	if p.Replay != nil {
		return fmt.Sprint("at most ", n)
	}
	return strconv.FormatInt(n, 10)
}

// preparePrimary restores the backup and replays the old log as planned, which brings the primary
// database to p.From. It leaves the log unchanged.
func (p *Plan) preparePrimary(ctx context.Context) error {
	target := p.database()
	if p.Restores {
		p.cfg.Progress("running pg_restore")
		if err := p.cfg.Backup.Restore(ctx, target, p.cfg.Migrations); err != nil {
			return err
		}
		at, err := p.primaryPosition(ctx)
		if err != nil {
			return err
		}
		// The replay was planned from the position in the backup's manifest, so the restored database must be at
		// exactly that position.
		if want := p.Start; at.Log != want.Log || at.CutNumber != want.CutNumber ||
			!bytes.Equal(at.Frontier, want.Frontier) || !maps.Equal(at.Applied, want.Applied) {
			return txn.Errorf(errcode.FailedPrecondition,
				"the position of the restored database, cut number %d of %v, differs from that in the manifest of the backup",
				at.CutNumber, at.Log)
		}
	}
	if p.Replay == nil {
		return nil
	}
	p.step = "replaying the log"
	if err := p.Replay.Apply(ctx, target); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	return nil
}

// IncompleteIndexes names the indexes that the platform builds after the recovery, before it uses them.
func (p *Plan) IncompleteIndexes() (names []string) {
	for _, c := range p.config.GetConcerns() {
		if c.GetIndexOf() != "" && !p.From.Indexes[c.GetName()].Complete() {
			names = append(names, c.GetName())
		}
	}
	return names
}

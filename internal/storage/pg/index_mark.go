package pg

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// The statements that maintain the marks of the indexes; see docs/design/indexes.md#the-completeness-mark.
const (
	entryTable = "rkcy_index_entry"

	selectMarks   = `SELECT name, state, stale, revision, compared, done, total FROM ` + pgtable.IndexTable
	deleteMark    = `DELETE FROM ` + pgtable.IndexTable + ` WHERE name = $1`
	deleteEntries = `DELETE FROM ` + entryTable + ` WHERE name = $1`

	// promoteMarks and demoteMarks implement storageapi.IndexPhases.Advance. They run in the transaction of each update.
	//
	// promoteMarks marks the indexes $1 as complete at the index revision $2. $3 has the cuts at which their builds
	// ended.
	//   - "compared < built.cut" is true in a database that did not make the build's last comparison, such as a backup
	//     from before it. The build may have derived its entries from rows that were edited by hand. This database gets
	//     those entries from the log, but not the edit, so it must compare the index itself.
	//   - "stale OR" keeps a flag that the write guard has set. Replaying the log does not undo such a write; only
	//     BeginBuild clears the flag.
	//   - "state <> 'filling'" protects an unfinished backfill. Its index is active, but most entries are missing.
	//   - "revision <= $2" settles the race with BeginBuild. A storage worker that is behind in the platform topic
	//     still takes the index for active, and would mark it as complete in the middle of its rebuild.
	//   - The last condition only saves rewriting every mark with every update.
	promoteMarks = `UPDATE ` + pgtable.IndexTable + ` SET state = 'complete', revision = $2, stale = stale OR compared < built.cut
FROM unnest($1::text[], $3::bigint[]) AS built(index, cut)
WHERE name = built.index AND state <> 'filling' AND revision <= $2 AND (state, revision) <> ('complete', $2)`
	// demoteMarks withdraws the marks that the log no longer vouches for.
	//   - "revision < $1" means that a worker has reported a revision that the storage worker has yet to read. It may
	//     close the index, and the changes that follow would then not maintain it. If it does not, promoteMarks
	//     restores the mark when the storage worker has read it.
	//   - $2 lists the deleted indexes. Their changes are left out, so their tables fall behind the rows.
	demoteMarks = `UPDATE ` + pgtable.IndexTable +
		` SET state = 'incomplete' WHERE state = 'complete' AND (revision < $1 OR name = ANY($2))`
	// noteChanged tells a backfill that the log has written entries. It also waits for the backfill's current step.
	noteChanged = `UPDATE ` + pgtable.IndexTable + ` SET changed = true WHERE name = ANY($1) AND state = 'filling'`
)

// queueReadMarks adds the statement that reads p.Indexes.
func queueReadMarks(work *pgx.Batch, p *storageapi.Position) {
	work.Queue(selectMarks).Query(func(rows pgx.Rows) error {
		var name string
		var m storageapi.IndexMark
		_, err := pgx.ForEachRow(rows, []any{&name, &m.State, &m.Stale, &m.Revision, &m.Compared, &m.Done, &m.Total}, func() error {
			if p.Indexes == nil {
				p.Indexes = map[string]storageapi.IndexMark{}
			}
			p.Indexes[name] = m
			return nil
		})
		return err
	})
}

// queueMarks adds the statements that keep the marks true after an update. They must precede its rows.
func queueMarks(s *pgtable.Set, work *pgx.Batch, u *storageapi.Update, changes []pgwrite.BatchChange) {
	var changed []string
	for _, run := range pgwrite.ByConcern(changes) {
		if name := run[0].Partition.Concern; s.Tables[name].Mapping.Index != nil {
			changed = append(changed, name)
		}
	}
	if len(changed) > 0 {
		// This locks the mark before the entries are written. Otherwise a step of the backfill could run next to this
		// update, and take the table for its own.
		work.Queue(noteChanged, changed)
	}
	if p := u.Indexes; p != nil {
		var names []string
		var cuts []uint64
		for name, cut := range p.Complete {
			names = append(names, name)
			cuts = append(cuts, cut)
		}
		work.Queue(promoteMarks, names, p.Revision, cuts)
		// This comes second, so that it wins if the reports are ahead of the storage worker's revision.
		work.Queue(demoteMarks, p.Reported, p.Deleted)
	}
}

// queueResetMarks prepares the indexes for a new log, which starts with active ones. Those that are not complete become
// stale, so they are rebuilt before they are used. So does one that this program lacks, because the new log will not
// maintain it.
func queueResetMarks(work *pgx.Batch, mappings []rkcyimpl.Mapping) {
	indexes := slices.DeleteFunc(slices.Clone(mappings), func(m rkcyimpl.Mapping) bool { return m.Index == nil })
	names := []string{}                                                         // a nil slice would be NULL
	work.Queue(passGuard + ", set_config('" + workerSetting + "', 'on', true)") // or the guards would mark every index
	// Unfinished builds and backfills start over. Without its mark, the table of a backfill is emptied below.
	work.Queue(`DELETE FROM ` + entryTable)
	work.Queue(`DELETE FROM ` + pgtable.IndexTable + ` WHERE state = 'filling'`)
	for _, m := range indexes {
		names = append(names, m.Concern)
		// A backfill trusts the entries that it finds, and nothing says that the old log has always maintained these.
		work.Queue("DELETE FROM "+pgtable.NameOf(m)+" WHERE NOT EXISTS ("+pgtable.SelectMark+")", m.Concern)
	}
	// The new log counts revisions and cuts from the start. An old revision would keep promoteMarks and BeginBuild from
	// matching the mark, and an old cut would vouch for builds that this database has not compared.
	work.Queue(`UPDATE `+pgtable.IndexTable+` SET revision = 0, compared = 0,
stale = stale OR state <> 'complete' OR name <> ALL ($1::text[])`, names)
}

// MarkStale records that an index may differ from the rows, which makes the platform rebuild it.
func MarkStale(ctx context.Context, t *Target, index string) error {
	if _, err := t.pool.Exec(ctx, `UPDATE `+pgtable.IndexTable+` SET stale = true WHERE name = $1`, index); err != nil {
		return pgclient.StatementError(fmt.Errorf("postgres: mark the index %s: %w", index, pgclient.Describe(err)))
	}
	return nil
}

// BeginBuild lets processors load an index that is stale, and marks it as incomplete. The caller has made sure that none
// of them relies on the index, from the given index revision on.
func BeginBuild(ctx context.Context, t *Target, index string, revision uint64) error {
	// A builder that was frozen must not clear the flag of a later revision. Storing the revision keeps promoteMarks
	// from undoing this, and a backfill keeps its state, which lets it resume.
	const begin = `UPDATE ` + pgtable.IndexTable + ` SET state = 'incomplete', stale = false, revision = $2
WHERE name = $1 AND state <> 'filling' AND revision <= $2`
	if _, err := t.pool.Exec(ctx, begin, index, revision); err != nil {
		return pgtable.LoadError(index, err)
	}
	return nil
}

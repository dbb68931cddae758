package pgwrite

import (
	"bytes"
	"context"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
)

const (
	// MinBulkRows is the minimum number of rows in one table for which the extra round trip of a bulk
	// write is worthwhile.
	MinBulkRows = 250
	// ChunkRows is the number of instances that are encoded while the server writes the previous ones.
	ChunkRows = 1000
)

// BulkWriter writes the rows of an update as fast as one connection allows. It inserts new rows with
// COPY, upserts the others, and encodes each chunk while the server writes the previous one.
//
// It can fail with ErrRejected although all rows are valid: another program may insert a row that the
// probe found missing, a row may refer to a later chunk of the same table or take a unique value from
// another row, or a change may have to be combined with a rejected one. The caller must then
// repeat the update with Set.bisect, which isolates the rejected rows.
type BulkWriter struct {
	Conn   *pgx.Conn
	Tables map[string]*pgtable.Table
	// Work holds the statements that have not yet been sent on the requests channel.
	Work *pgx.Batch
	// Large is the result of LargeRows.Continues for the update.
	Large *LargeRows
	// missed lists the changes whose partial update has found another row than it expected. It belongs to the goroutine
	// that uses Conn.
	missed []BatchChange
	// requests carries encoded requests to the goroutine that uses conn.
	requests chan func(context.Context) error
}

// Write sends the statements in b.work, which must begin a transaction, and then writes changes.
// These must be in the order of LastChanges.
func (b *BulkWriter) Write(ctx context.Context, changes []BatchChange) error {
	runs := ByConcern(changes)
	probes := make([]*probe, len(runs))
	for i, run := range runs {
		probes[i] = queueProbe(b.Tables[run[0].Partition.Concern], b.Work, run)
	}
	// encode needs the results of the probes. Without any, the statements share a round trip with the first rows.
	if slices.ContainsFunc(probes, func(p *probe) bool { return p != nil }) {
		if err := pgtable.Send(ctx, b.Conn, b.Work); err != nil {
			return err
		}
		b.Work = &pgx.Batch{}
	}
	b.requests = make(chan func(context.Context) error, 2)
	g, encoding := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer close(b.requests)
		return b.encode(encoding, runs, probes)
	})
	g.Go(func() error {
		for request := range b.requests {
			// An encoding error must not cancel a request, because that would close the connection.
			if err := request(ctx); err != nil {
				return err
			}
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return err
	}
	for _, run := range ByConcern(b.missed) {
		for chunk := range chunks(run) {
			work := &pgx.Batch{}
			if err := queueWrites(b.Tables[run[0].Partition.Concern], work, chunk); err != nil {
				return err
			}
			if err := pgtable.Send(ctx, b.Conn, work); err != nil {
				return err
			}
		}
	}
	return nil
}

// encode builds and submits the database requests that write the changes. Each element of runs holds the changes
// of one Concern, and the probe with the same index, if not nil, shows which of its instances already have a row.
// Inserts and updates follow the order of runs; deletes come last, in the reverse order.
func (b *BulkWriter) encode(ctx context.Context, runs [][]BatchChange, probes []*probe) error {
	replaces := false
	for i, run := range runs {
		// The probe stays valid: adding a rejected row requires the lock on the position, which this transaction holds.
		if probes[i] == nil || probes[i].rejected {
			queueDeleteRejected(b.Work, run)
		}
		replaces = replaces || slices.ContainsFunc(run, isReplace)
	}
	if replaces {
		queueClear(b.Work, b.Tables, runs)
	}
	for i, run := range runs {
		t := b.Tables[run[0].Partition.Concern]
		partial, stamp := b.Large.compare(t, run)
		others, added := probes[i].split(run)
		for chunk := range chunks(others) {
			if err := queueWrites(t, b.Work, chunk); err != nil {
				return err
			}
			// A few rows wait for the next flush, and share its round trip.
			if len(others) < MinBulkRows {
				continue
			}
			if err := b.flush(ctx); err != nil {
				return err
			}
		}
		if err := b.copyRows(ctx, t, added); err != nil {
			return err
		}
		if err := b.updatePartly(ctx, t, partial); err != nil {
			return err
		}
		if stamp != nil {
			queueStamp(t, b.Work, stamp)
		}
	}
	for _, run := range slices.Backward(runs) {
		queueDeletes(b.Tables[run[0].Partition.Concern], b.Work, run)
	}
	return b.flush(ctx)
}

// updatePartly submits the statements for the changes that keep columns.
func (b *BulkWriter) updatePartly(ctx context.Context, t *pgtable.Table, changes []partialChange) (err error) {
	for len(changes) > 0 && err == nil {
		changes, err = queuePartial(t, b.Work, changes, func(missed []BatchChange) { b.missed = append(b.missed, missed...) })
		if len(changes) > 0 { // the last statement shares the round trip of the next flush
			err = b.flush(ctx)
		}
	}
	return err
}

// CopyRows submits the COPY requests for instances that have no row yet.
func (b *BulkWriter) copyRows(ctx context.Context, t *pgtable.Table, added []BatchChange) error {
	if len(added) == 0 {
		return nil
	}
	// COPY is a request of its own, and must not overtake the statements that are still queued.
	if err := b.flush(ctx); err != nil {
		return err
	}
	for chunk := range chunks(added) {
		data, err := encodeCopy(t, chunk)
		if err != nil {
			return err
		}
		err = b.submit(ctx, func(ctx context.Context) error {
			_, err := b.Conn.PgConn().CopyFrom(ctx, bytes.NewReader(data), t.CopyRows)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// flush submits the statements in b.work as one request.
func (b *BulkWriter) flush(ctx context.Context) error {
	work := b.Work
	if work.Len() == 0 {
		return nil
	}
	b.Work = &pgx.Batch{}
	return b.submit(ctx, func(ctx context.Context) error { return pgtable.Send(ctx, b.Conn, work) })
}

func (b *BulkWriter) submit(ctx context.Context, request func(context.Context) error) error {
	select {
	case b.requests <- request:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// chunks divides changes into parts of at most ChunkRows changes and about MaxStatementBytes.
func chunks(changes []BatchChange) iter.Seq[[]BatchChange] {
	return func(yield func([]BatchChange) bool) {
		for len(changes) > 0 {
			n, size := 0, 0
			for ; n < min(len(changes), ChunkRows) && size < MaxStatementBytes; n++ {
				size += len(changes[n].Change.GetAfter().GetValue())
			}
			if !yield(changes[:n]) {
				return
			}
			changes = changes[n:]
		}
	}
}

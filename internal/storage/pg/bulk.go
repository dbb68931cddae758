package pg

import (
	"context"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

const (
	// minBulkRows is the minimum number of rows in one table for which the extra round trip of a bulk
	// write is worthwhile.
	minBulkRows = 250
	// chunkRows is the number of instances that are encoded while the server writes the previous ones.
	chunkRows = 1000
)

// bulkWriter writes the rows of an update as fast as one connection allows. It inserts new rows with
// COPY, upserts the others, and encodes each chunk while the server writes the previous one.
//
// It can fail with errRejected although all rows are valid: another program may insert a row that the
// probe found missing, a row may refer to a later chunk of the same table or take a unique value from
// another row, or a change may have to be combined with a rejected one. The caller must then
// repeat the update with tableSet.bisect, which isolates the rejected rows.
type bulkWriter struct {
	conn   *pgx.Conn
	tables map[string]*table
	// work holds the statements that have not yet been sent on the requests channel.
	work *pgx.Batch
	// requests carries encoded requests to the goroutine that uses conn.
	requests chan func(context.Context) error
}

// write sends the statements in b.work, which must begin a transaction, and then writes changes.
// These must be in the order of lastChanges.
func (b *bulkWriter) write(ctx context.Context, changes []batchChange) error {
	runs := byConcern(changes)
	probes := make([]*probe, len(runs))
	for i, run := range runs {
		probes[i] = b.tables[run[0].partition.Concern].queueProbe(b.work, run)
	}
	// encode needs the results of the probes. Without any, the statements share a round trip with the first rows.
	if slices.ContainsFunc(probes, func(p *probe) bool { return p != nil }) {
		if err := send(ctx, b.conn, b.work); err != nil {
			return err
		}
		b.work = &pgx.Batch{}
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
	return g.Wait()
}

// encode builds and submits the database requests that write the changes. Each element of runs holds the changes
// of one Concern, and the probe with the same index, if not nil, shows which of its instances already have a row.
// Inserts and updates follow the order of runs; deletes come last, in the reverse order.
func (b *bulkWriter) encode(ctx context.Context, runs [][]batchChange, probes []*probe) error {
	replaces := false
	for i, run := range runs {
		// The probe stays valid: adding a rejected row requires the lock on the position, which this transaction holds.
		if probes[i] == nil || probes[i].rejected {
			queueDeleteRejected(b.work, run)
		}
		replaces = replaces || slices.ContainsFunc(run, isReplace)
	}
	if replaces {
		queueClear(b.work, b.tables, runs)
	}
	for i, run := range runs {
		t := b.tables[run[0].partition.Concern]
		others, added := probes[i].split(run)
		for chunk := range chunks(others) {
			if err := t.queueWrites(b.work, chunk); err != nil {
				return err
			}
			// A few rows wait for the next flush, and share its round trip.
			if len(others) < minBulkRows {
				continue
			}
			if err := b.flush(ctx); err != nil {
				return err
			}
		}
		if err := b.copyRows(ctx, t, added); err != nil {
			return err
		}
	}
	for _, run := range slices.Backward(runs) {
		b.tables[run[0].partition.Concern].queueDeletes(b.work, run)
	}
	return b.flush(ctx)
}

// copyRows submits the COPY requests for instances that have no row yet.
func (b *bulkWriter) copyRows(ctx context.Context, t *table, added []batchChange) error {
	if len(added) == 0 {
		return nil
	}
	for _, c := range t.children { // a row that was deleted by hand may have left child rows behind
		b.work.Queue(c.deleteRows, storableKeys(added))
	}
	// COPY is a request of its own, and must not overtake the statements that are still queued.
	if err := b.flush(ctx); err != nil {
		return err
	}
	for chunk := range chunks(added) {
		copies, err := t.encodeCopies(chunk)
		if err != nil {
			return err
		}
		if err := b.submit(ctx, func(ctx context.Context) error { return sendCopies(ctx, b.conn, copies) }); err != nil {
			return err
		}
	}
	return nil
}

// flush submits the statements in b.work as one request.
func (b *bulkWriter) flush(ctx context.Context) error {
	work := b.work
	if work.Len() == 0 {
		return nil
	}
	b.work = &pgx.Batch{}
	return b.submit(ctx, func(ctx context.Context) error { return send(ctx, b.conn, work) })
}

func (b *bulkWriter) submit(ctx context.Context, request func(context.Context) error) error {
	select {
	case b.requests <- request:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// chunks divides changes into parts of at most chunkRows changes and about maxStatementBytes.
func chunks(changes []batchChange) iter.Seq[[]batchChange] {
	return func(yield func([]batchChange) bool) {
		for len(changes) > 0 {
			n, size := 0, 0
			for ; n < min(len(changes), chunkRows) && size < maxStatementBytes; n++ {
				size += len(changes[n].change.GetAfter().GetValue())
			}
			if !yield(changes[:n]) {
				return
			}
			changes = changes[n:]
		}
	}
}

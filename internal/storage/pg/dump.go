package pg

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgdump"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Dumps returns the database as pg_dump and pg_restore see it.
func (t *Target) Dumps() pgdump.Database { return pgdump.Database{Pool: t.pool, DSN: t.cfg.DSN} }

// Dump writes the whole database to a file in pg_dump's custom format, and blocks no writer. It returns
// the position that the file contains, and the major version of pg_dump.
func Dump(ctx context.Context, t *Target, file string) (at storageapi.Position, version int, err error) {
	work := &pgx.Batch{}
	work.Queue(beginRead)
	queueReadPosition(work, &at)
	version, err = t.Dumps().Dump(ctx, work, file)
	return at, version, err
}

// DumpFile is a file from Dump, whose platform tables can be read without a restore.
type DumpFile pgdump.File

// Pending is like ReadPending.
func (d DumpFile) Pending(ctx context.Context) (pending []*rkcyv1.SuspendedVisit, err error) {
	err = d.readLastColumn(ctx, pendingTable, func(value []byte) error {
		next := &rkcyv1.SuspendedVisit{}
		pending = append(pending, next)
		return unmarshalBytea(value, next)
	})
	return pending, err
}

// CallTotals is like Target.CallTotals, but leaves out the end users.
func (d DumpFile) CallTotals(ctx context.Context) (map[string]txnstate.CallTotals, error) {
	all := map[string]txnstate.CallTotals{}
	return all, pgdump.File(d).ReadRows(ctx, scheduledTotalTable, func(row []byte) error {
		var endUser, concern string
		var totals txnstate.CallTotals
		_, err := fmt.Sscan(string(row), &endUser, &concern, &totals.Calls)
		if endUser == `\\x` { // an empty bytea
			all[concern] = totals
		}
		return err
	})
}

// PlatformCopy is like PlatformCopy.Read.
func (d DumpFile) PlatformCopy(ctx context.Context) (state *rkcyv1.PlatformSnapshot, err error) {
	err = d.readLastColumn(ctx, platformTable, func(value []byte) error {
		state = &rkcyv1.PlatformSnapshot{}
		return unmarshalBytea(value, state)
	})
	return state, err
}

// MissingErasures is like Eraser.MissingErasures.
func (d DumpFile) MissingErasures(ctx context.Context, ids []string) ([]string, error) {
	recorded := map[string]bool{}
	err := d.readLastColumn(ctx, erasureTable, func(id []byte) error {
		recorded[string(id)] = true
		return nil
	})
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return recorded[id] }), err
}

// readLastColumn calls fn with the last column of each row of a table, in the text format of COPY.
func (d DumpFile) readLastColumn(ctx context.Context, table string, fn func(value []byte) error) error {
	return pgdump.File(d).ReadRows(ctx, table, func(row []byte) error { return fn(row[bytes.LastIndexByte(row, '\t')+1:]) })
}

// unmarshalBytea decodes a message from a bytea value in the text format of COPY.
func unmarshalBytea(value []byte, m proto.Message) error {
	raw, err := hex.AppendDecode(nil, bytes.TrimPrefix(value, []byte(`\\x`)))
	return errors.Join(err, proto.Unmarshal(raw, m))
}

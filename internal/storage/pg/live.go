package pg

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	selectCutNumber   = `SELECT COALESCE(max(cut_number), 0) FROM ` + positionTable
	selectAllRejected = `SELECT key, change FROM ` + rejectedTable + ` WHERE concern = $1`
)

// Selection parses the filter of a live list, which consists of equalities joined by AND. It does not access the
// database.
func (t *Target) Selection(concern, text string) (pgtype.Selection, error) {
	tbl, err := t.tableOf(concern)
	if err != nil {
		return pgtype.Selection{}, err
	}
	if shared, _ := tbl.mapping.Shared(); shared {
		return pgtype.Selection{}, txn.Errorf(errcode.FailedPrecondition,
			"%s has no live lists, because other programs change table %s without the log; poll List instead", concern, nameOf(tbl.mapping))
	}
	if _, err := tbl.query(ListRequest{Concern: concern, Filter: text}); err != nil {
		return pgtype.Selection{}, err
	}
	f, s := filter{table: tbl}, pgtype.Selection{New: tbl.mapping.New}
	if f.tokens, err = tokenize(text); err != nil {
		return s, err
	}
	for len(f.tokens) > 0 {
		e, err := f.equality(len(s.Equalities) == 0)
		if err != nil {
			return s, err
		}
		// Repetitions would let one filter slow down all lists, because a feed evaluates it for each change.
		if slices.ContainsFunc(s.Equalities, func(other pgtype.Equality) bool { return other.Operand == e.Operand }) {
			return s, errFilter("%s is compared twice; a live list allows one comparison per field", e.Field.Name())
		}
		s.Equalities = append(s.Equalities, e)
	}
	return s, nil
}

// equality consumes an equality and, unless it is the first, the preceding AND.
func (f *filter) equality(first bool) (e pgtype.Equality, err error) {
	if !first && !f.next("AND") || len(f.tokens) < 3 || f.tokens[1].text != "=" || f.tokens[1].quoted || f.tokens[2].prefix {
		return e, errFilter(`at %q: a live list allows only equalities joined by AND, such as owner = "alice" AND active = true`, f.tokens[0].text)
	}
	name, value := f.tokens[0].text, f.tokens[2].text
	f.tokens = f.tokens[3:]
	fields, err := f.table.fields(name)
	if err != nil {
		return e, errFilter("%w", err)
	}
	if len(fields) > 1 {
		return e, errFilter("%s has several parts; in a live list, compare a part instead, such as %s", name, fields[0].Name)
	}
	if value != "" { // the empty string also stands for an unset field
		if value, err = fields[0].value(value); err != nil {
			return e, errFilter("%w", err)
		}
	}
	if e, err = pgtype.NewEquality(fields[0].Path, value); err != nil {
		return e, errFilter("%w; a live list compares only top-level fields that hold text, a UUID, an integer, a boolean or an enum", err)
	}
	return e, nil
}

// ListAll calls each for the instances on all pages of a list, from one state of the database, and returns the cut
// number and the Concern's applied offsets in that state. Rejected changes supersede their rows. The database cannot
// filter these changes, so each also receives those that do not belong to the list. For an end user, the instances
// are not masked, and may include invisible ones. ListAll stops if each fails.
func (t *Target) ListAll(ctx context.Context, in ListRequest, each func(key string, instance *rkcyv1.Instance) error) (storage.Position, error) {
	at := storage.Position{Applied: map[storage.Partition]storage.AppliedOffset{}}
	tbl, err := t.tableOf(in.Concern)
	if err != nil {
		return at, err
	}
	q, _, err := tbl.plan(ctx, t, in)
	if err != nil {
		return at, err
	}
	var rejected map[string]*rkcyv1.Instance
	work := q.preamble(t)
	work.Queue(selectCutNumber).QueryRow(func(row pgx.Row) error { return row.Scan(&at.CutNumber) })
	work.Queue(selectAppliedOffsets+` AND concern = $1`, in.Concern).Query(func(rows pgx.Rows) error { return collectApplied(rows, at.Applied) })
	work.Queue(selectAllRejected, in.Concern).Query(func(rows pgx.Rows) (err error) {
		rejected, err = collectRejected(rows)
		return err
	})
	err = pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		for ; ; work = (&pgx.Batch{}) {
			page, err := q.read(ctx, tx, work)
			if err != nil {
				return err
			}
			for _, i := range page.Instances {
				if _, superseded := rejected[i.Key]; superseded {
					continue
				}
				if err := each(i.Key, i.Instance); err != nil {
					return err
				}
			}
			if in.PageToken = page.Next; page.Next == "" {
				return nil
			}
			if q, err = tbl.query(in); err != nil {
				return err
			}
		}
	})
	if err != nil {
		return at, listError(in, err)
	}
	for key, instance := range rejected {
		if instance.GetVersion() == 0 {
			continue
		}
		if err := each(key, instance); err != nil {
			return at, err
		}
	}
	return at, nil
}

package pg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// copiesTable is a temporary table that is used to rebuild the copies that parent instances keep of their
	// children. It groups these copies by parent, so that they need not fit in memory.
	copiesTable  = "rkcy_copies"
	createCopies = `CREATE TEMPORARY TABLE ` + copiesTable + ` (concern text, parent text, child_concern text, child text, value bytea) ON COMMIT DROP`
	indexCopies  = `CREATE INDEX ON ` + copiesTable + ` (concern, parent)`
	// selectCopies reads the collected copies for the given parents. It needs DISTINCT because a child that has
	// both a row and a rejected change is collected twice.
	selectCopies = `SELECT DISTINCT parent, child_concern, child, value FROM ` + copiesTable + ` WHERE concern = $1 AND parent = ANY($2::text[])`

	// upsertRelated stores a parent's copies of its children in the instance table. A new entry gets version 1,
	// which is the version that a row of an imported table has while it has no entry there.
	upsertRelated = `INSERT INTO ` + instanceTable + ` (concern, key, version, time, related) VALUES ($1, $2, 1, now(), $3)
ON CONFLICT (concern, key) DO UPDATE SET related = EXCLUDED.related`
	selectRejectedKeys   = `SELECT key FROM ` + rejectedTable + ` WHERE concern = $1`
	updateRejectedChange = `UPDATE ` + rejectedTable + ` SET change = $3 WHERE concern = $1 AND key = $2`
)

// CopyFunc takes the key and serialized value of a child instance, and returns the copies of that child that
// its parents keep.
type CopyFunc func(key string, value []byte) ([]*rkcyv1.Related, error)

// relatedRebuilder recomputes the parents' copies of their children. It writes in tx, and loads
// instances on other connections, so nothing else may write to the database meanwhile.
type relatedRebuilder struct {
	target *Target
	tx     pgx.Tx
}

// run rebuilds the copies of all parents. copies has an entry for each Concern with relations.
func (b relatedRebuilder) run(ctx context.Context, copies map[string]CopyFunc) error {
	if _, err := b.tx.Exec(ctx, "SELECT set_config('"+guardSetting+"', 'on', true); "+createCopies); err != nil {
		return err
	}
	for concern, copiesOf := range copies {
		tbl, err := b.target.tableOf(concern)
		if err != nil {
			return err
		}
		if err := b.scan(ctx, tbl, func(_ []string, children map[string]*rkcyv1.Instance) error {
			return b.collect(ctx, children, copiesOf)
		}); err != nil {
			return err
		}
	}
	if _, err := b.tx.Exec(ctx, indexCopies+"; ANALYZE "+copiesTable); err != nil {
		return err
	}
	for _, tbl := range b.target.tables {
		if !tbl.mapping.Related {
			continue
		}
		if err := b.scan(ctx, tbl, func(keys []string, parents map[string]*rkcyv1.Instance) error {
			return b.update(ctx, tbl, keys, parents)
		}); err != nil {
			return err
		}
	}
	return nil
}

// scan calls fn with all instances of a Concern, some keys at a time. An instance that has both a row
// and a rejected change is passed twice.
func (b relatedRebuilder) scan(ctx context.Context, tbl *table, fn func(keys []string, found map[string]*rkcyv1.Instance) error) error {
	load := func(keys []string) error {
		found, unreadable, err := b.target.read(ctx, tbl, keys, nil)
		if err := errors.Join(append(unreadable, err)...); err != nil {
			return err
		}
		return fn(keys, found)
	}
	return tbl.scanKeys(ctx, b.tx, load)
}

// collect adds the copies of children to copiesTable.
func (b relatedRebuilder) collect(ctx context.Context, children map[string]*rkcyv1.Instance, copiesOf CopyFunc) error {
	var rows [][]any
	for key, child := range children {
		copies, err := copiesOf(key, child.GetValue())
		if err != nil {
			return err
		}
		for _, r := range copies {
			if storable(r.GetParent()) {
				rows = append(rows, []any{r.GetConcern(), r.GetParent(), r.GetChild().GetConcern(), key, r.GetChild().GetValue()})
			}
		}
	}
	_, err := b.tx.CopyFrom(ctx, pgx.Identifier{copiesTable}, []string{"concern", "parent", "child_concern", "child", "value"}, pgx.CopyFromRows(rows))
	return err
}

// copiesByParent returns the collected copies for some parents, in the order of Instance.Related.
func (b relatedRebuilder) copiesByParent(ctx context.Context, concern string, keys []string) (map[string][]*rkcyv1.RelatedInstance, error) {
	rows, err := b.tx.Query(ctx, selectCopies, concern, keys)
	if err != nil {
		return nil, err
	}
	out := map[string][]*rkcyv1.RelatedInstance{}
	var parent, childConcern, child string
	var value []byte
	_, err = pgx.ForEachRow(rows, []any{&parent, &childConcern, &child, &value}, func() error {
		out[parent] = append(out[parent], &rkcyv1.RelatedInstance{Concern: childConcern, Key: child, Value: slices.Clone(value)})
		return nil
	})
	for _, copies := range out {
		slices.SortFunc(copies, func(x, y *rkcyv1.RelatedInstance) int {
			return cmp.Or(strings.Compare(x.GetConcern(), y.GetConcern()), strings.Compare(x.GetKey(), y.GetKey()))
		})
	}
	return out, err
}

// update writes the collected copies to the parents whose copies differ.
func (b relatedRebuilder) update(ctx context.Context, tbl *table, keys []string, parents map[string]*rkcyv1.Instance) error {
	m := tbl.mapping
	wanted, err := b.copiesByParent(ctx, m.Concern, keys)
	if err != nil {
		return err
	}
	work := &pgx.Batch{}
	rejected, err := b.queueRejected(ctx, work, m.Concern, keys, wanted)
	if err != nil {
		return err
	}
	updateRow := fmt.Sprintf("UPDATE %s SET %s = $%d WHERE %s", nameOf(m), quote(storage.RelatedColumn), len(m.KeyColumns())+1, tbl.where(1))
	for key, parent := range parents {
		related := &rkcyv1.Instance{Related: wanted[key]}
		if rejected[key] || proto.Equal(related, &rkcyv1.Instance{Related: parent.GetRelated()}) {
			continue
		}
		var raw []byte // NULL if there are no children
		if len(related.GetRelated()) > 0 {
			if raw, err = proto.Marshal(related); err != nil {
				return err
			}
		}
		if m.Existing {
			work.Queue(upsertRelated, m.Concern, key, raw)
			continue
		}
		args, _ := tbl.keyArgs([]string{key})
		work.Queue(updateRow, append(args, raw)...)
	}
	return b.tx.SendBatch(ctx, work).Close()
}

// queueRejected adds the statements that replace the copies in rejected changes, which supersede the
// parents' rows. It returns the keys that have such a change.
func (b relatedRebuilder) queueRejected(
	ctx context.Context, work *pgx.Batch, concern string, keys []string, wanted map[string][]*rkcyv1.RelatedInstance,
) (map[string]bool, error) {
	rows, err := b.tx.Query(ctx, selectRejected, concern, keys)
	if err != nil {
		return nil, err
	}
	rejected := map[string]bool{}
	var key string
	var raw []byte
	_, err = pgx.ForEachRow(rows, []any{&key, &raw}, func() error {
		rejected[key] = true
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(raw, c); err != nil || c.GetAfter().GetVersion() == 0 {
			return err
		}
		c.After.Related = wanted[key]
		changed, err := proto.Marshal(c)
		work.Queue(updateRejectedChange, concern, key, changed)
		return err
	})
	return rejected, err
}

package pgtable

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const selectInstances = `SELECT key, version FROM ` + InstanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`

// SizeOf estimates the encoded size of values in bytes.
func SizeOf(values []any) (bytes int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			bytes += len(v) + 4
		case []byte:
			bytes += len(v) + 4
		default:
			bytes += 12
		}
	}
	return bytes
}

// Tracked reports whether the versions of the table's rows are written to the instance table.
func (t *Table) Tracked() bool { return !t.Mapping.HasVersions() && !t.Mapping.InsertOnly }

// collectInstances adds the versions from the instance table to the rows in found.
func collectInstances(rows pgx.Rows, found map[string]*Loaded) error {
	for _, l := range found {
		l.Platform = []any{int64(1)} // a row has no entry until the platform writes it
	}
	var key string
	var version int64
	_, err := pgx.ForEachRow(rows, []any{&key, &version}, func() error {
		if l := found[key]; l != nil {
			l.Platform = []any{version}
		}
		return nil
	})
	return err
}

// Storable reports whether a text column can hold s. If not, no row contains s, and querying for it
// would fail.
func Storable(s string) bool { return utf8.ValidString(s) && strings.IndexByte(s, 0) < 0 }

// Loaded is an instance whose row is being read.
type Loaded struct {
	Values   []any
	Platform []any // values of the platform's own columns, of which only the version is read
}

// ScanError means that the driver could not decode a row. Such an error ends the whole query and
// does not identify the row; see bisect.
type ScanError struct{ error }

func (e ScanError) Unwrap() error { return e.error }

// Assemble decodes instances from the rows in found and from the rejected changes, which take
// precedence. It returns an error for each unreadable instance. It modifies found.
func (t *Table) Assemble(
	found map[string]*Loaded, rejected map[string]*rkcyv1.Instance,
) (out map[string]*rkcyv1.Instance, unreadable []error) {
	out = make(map[string]*rkcyv1.Instance, len(found))
	for key, instance := range rejected {
		delete(found, key)
		// Version 0 is a rejected deletion: the row is still there, but the instance is gone.
		if instance.GetVersion() > 0 {
			out[key] = instance
		}
	}
	for key, l := range found {
		instance, err := t.Decode(key, l)
		if err != nil {
			unreadable = append(unreadable, err)
			continue
		}
		out[key] = instance
	}
	return out, unreadable
}

func (t *Table) ErrUnreadable(key string, err error) error {
	return txn.Errorf(errcode.Internal, "the row of %s %q in table %s cannot be read: %w", t.Mapping.Concern, key, t.Mapping.Table, err).
		With(errdetail.Concern, t.Mapping.Concern).With(errdetail.Key, key)
}

// QueueVersions adds the statement that reads the versions of the instances in found, if the table is tracked.
func (t *Table) QueueVersions(work *pgx.Batch, keys []string, found map[string]*Loaded) {
	if t.Tracked() {
		work.Queue(selectInstances, t.Mapping.Concern, keys).Query(func(rows pgx.Rows) error { return collectInstances(rows, found) })
	}
}

// Collect reads the rows of instances.
func (t *Table) Collect(rows pgx.Rows, found map[string]*Loaded) error {
	defer rows.Close()
	n := len(t.Mapping.Columns)
	for rows.Next() {
		values, err := rows.Values()
		if err != nil {
			return ScanError{err}
		}
		found[t.Mapping.KeyOf(values)] = &Loaded{Values: values[:n], Platform: values[n:]}
	}
	return rows.Err()
}

func (t *Table) Decode(key string, l *Loaded) (*rkcyv1.Instance, error) {
	fail := func(err error) error { return t.ErrUnreadable(key, err) }
	version, ok := l.Platform[0].(int64)
	if !ok || version < 1 {
		return nil, fail(fmt.Errorf("the version column contains %v, which is not a positive integer", l.Platform[0]))
	}
	m, err := t.Mapping.Decode(l.Values)
	if err != nil {
		return nil, fail(err)
	}
	value, err := codec.Marshal(m)
	if err != nil {
		return nil, fail(err)
	}
	return &rkcyv1.Instance{Value: value, Version: uint64(version)}, nil
}

// CollectRejected returns the instances in rejected changes, by key. They supersede the table's rows.
func CollectRejected(rows pgx.Rows) (map[string]*rkcyv1.Instance, error) {
	var out map[string]*rkcyv1.Instance
	var key string
	var raw []byte
	_, err := pgx.ForEachRow(rows, []any{&key, &raw}, func() error {
		instance, err := decodeRejected(key, raw)
		if err != nil {
			return err
		}
		if out == nil {
			out = map[string]*rkcyv1.Instance{}
		}
		out[key] = instance
		return nil
	})
	return out, err
}

func decodeRejected(key string, change []byte) (*rkcyv1.Instance, error) {
	c := &rkcyv1.Change{}
	if err := proto.Unmarshal(change, c); err != nil {
		return nil, ScanError{fmt.Errorf("rejected change of %q: %w", key, err)}
	}
	return c.GetAfter(), nil
}

package differential

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// operation creates, updates or deletes one row.
type operation struct {
	table   *table
	command string
	// values holds the key and the values to set, by column name. nil stands for NULL.
	values map[string]*string
	// oddKey is true if a part of the key is empty, or is not in PostgreSQL's output format.
	oddKey bool
}

func randomOperation(r *rand.Rand, t *table, command string) operation {
	op := operation{table: t, command: command, values: map[string]*string{}}
	changed := pick(r, t.columns[len(t.key()):]...).name
	for _, c := range t.columns {
		switch {
		case !c.key && (command == txn.CommandDelete || command == txn.CommandUpdate && c.name != changed && r.IntN(3) > 0):
		case !c.notNull && r.IntN(3) == 0:
			op.values[c.name] = nil
		case len(c.aliases) > 0 && r.IntN(8) == 0:
			op.values[c.name], op.oddKey = new(pick(r, c.aliases...)), op.oddKey || c.key
		default:
			v := pick(r, c.values...)
			op.values[c.name], op.oddKey = &v, op.oddKey || c.key && v == ""
		}
	}
	return op
}

// randomTransaction returns operations on distinct tables, with parents first. The platform checks unique
// values and foreign keys at the end of a transaction, so other sequences could succeed only there.
func randomTransaction(r *rand.Rand, s *schema) (ops []operation) {
	first := r.IntN(len(s.tables))
	for i, t := range s.tables[first:] {
		if i > 0 && r.IntN(5) > 0 {
			continue
		}
		op := randomOperation(r, t, pick(r, txn.CommandCreate, txn.CommandCreate, txn.CommandCreate, txn.CommandUpdate,
			txn.CommandUpdate, txn.CommandUpdate, txn.CommandDelete))
		if op.command == txn.CommandCreate && r.IntN(6) == 0 {
			ops = append(ops, operation{t, txn.CommandDelete, op.values, op.oddKey})
		}
		ops = append(ops, op)
	}
	return ops
}

// sql returns a statement that affects one row if the operation succeeds.
func (op operation) sql(namespace string) string {
	var columns, values, set, where []string
	for _, c := range op.table.columns {
		v, ok := op.values[c.name]
		if !ok {
			continue
		}
		value := "NULL"
		if v != nil {
			value = literal(*v)
		}
		columns, values = append(columns, c.name), append(values, value)
		if c.key {
			where = append(where, c.name+" = "+value)
		} else {
			set = append(set, c.name+" = "+value)
		}
	}
	name := namespace + "." + op.table.name
	switch op.command {
	case txn.CommandCreate:
		return fmt.Sprintf("INSERT INTO %s (%s) VALUES (%s)", name, strings.Join(columns, ", "), strings.Join(values, ", "))
	case txn.CommandUpdate:
		return fmt.Sprintf("UPDATE %s SET %s WHERE %s", name, strings.Join(set, ", "), strings.Join(where, " AND "))
	}
	return fmt.Sprintf("DELETE FROM %s WHERE %s", name, strings.Join(where, " AND "))
}

func (op operation) step(d rkcyimpl.Concern) txn.Step {
	m := d.New().ProtoReflect()
	var key, paths []string
	for _, c := range op.table.columns {
		switch v, ok := op.values[c.name]; {
		case c.key:
			key = append(key, *v)
		case ok:
			paths = append(paths, c.name)
			if fd := m.Descriptor().Fields().ByName(protoreflect.Name(c.name)); v != nil {
				m.Set(fd, fieldValue(fd, *v))
			}
		}
	}
	step := txn.Step{
		Concern: d.Name, Key: txn.JoinKey(key...), Command: op.command, Access: rkcyv1.Access_ACCESS_WRITE,
		Payload: m.Interface(),
	}
	m.Set(m.Descriptor().Fields().Get(0), protoreflect.ValueOfString(step.Key))
	switch op.command {
	case txn.CommandUpdate:
		step.Payload = rkcyimpl.UpdatePayload(step.Payload, paths...)
	case txn.CommandDelete:
		step.Payload = &rkcyv1.Empty{}
	}
	return step
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func fieldValue(fd protoreflect.FieldDescriptor, s string) protoreflect.Value {
	switch fd.Kind() { //nolint:exhaustive // the importer uses no other kinds
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(s == "true")
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(must(strconv.ParseInt(s, 10, 32))))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(must(strconv.ParseInt(s, 10, 64)))
	case protoreflect.FloatKind:
		return protoreflect.ValueOfFloat32(float32(must(strconv.ParseFloat(s, 32))))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(must(strconv.ParseFloat(s, 64)))
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(s))
	case protoreflect.MessageKind:
		// The compiled schema has its own descriptor of Timestamp, so a row with the generated type could not be cloned.
		at, stamp, fields := must(time.Parse(time.RFC3339, s)), dynamicpb.NewMessage(fd.Message()), fd.Message().Fields()
		stamp.Set(fields.ByName("seconds"), protoreflect.ValueOfInt64(at.Unix()))
		stamp.Set(fields.ByName("nanos"), protoreflect.ValueOfInt32(int32(at.Nanosecond())))
		return protoreflect.ValueOfMessage(stamp)
	}
	return protoreflect.ValueOfString(s)
}

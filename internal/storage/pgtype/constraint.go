package pgtype

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// constraint is a CHECK constraint of a message.
type constraint struct {
	name, expression string
	check
	columns rowColumns
}

// rowColumns holds the type of each column of a message and a function that extracts its value,
// both by column name.
type rowColumns struct {
	types  map[string]string
	values map[string]func(protoreflect.Message) (any, error)
}

func optionsOf(desc protoreflect.MessageDescriptor) *rkcyv1.ConcernOptions {
	options, _ := proto.GetExtension(desc.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	return options
}

func columnsOf(desc protoreflect.MessageDescriptor) rowColumns {
	out := rowColumns{map[string]string{}, map[string]func(protoreflect.Message) (any, error){}}
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		field, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
		d, err := describe(fd)
		if field.GetTransient() || err != nil { // CheckDescribed reports the error
			continue
		}
		described := Described(fd)
		if described == nil {
			described = []*rkcyv1.Column{{Name: string(fd.Name()), Type: Type(fd)}}
		}
		for n, c := range described {
			out.types[c.GetName()] = c.GetType()
			out.values[c.GetName()] = func(r protoreflect.Message) (any, error) { return columnOf(r, fd, d, n) }
		}
	}
	return out
}

// columnOf returns the value of a field's nth column, or nil for NULL.
func columnOf(r protoreflect.Message, fd protoreflect.FieldDescriptor, d *described, n int) (any, error) {
	switch {
	case Nullable(fd) && !r.Has(fd):
		return nil, nil //nolint:nilnil // nil stands for NULL
	case d != nil && d.forms != nil:
		texts, err := d.encode(r.Get(fd))
		if err != nil {
			return nil, err
		}
		return texts[n], nil
	case Type(fd) == JSONB:
		return "", nil // checks can only test jsonb columns for NULL
	}
	return encodeScalar(fd, r.Get(fd))
}

// CheckConstraints validates the check, unique and reference options of a message.
func CheckConstraints(desc protoreflect.MessageDescriptor) error {
	options := optionsOf(desc)
	_, err := checksOf(desc)
	errs := []error{err}
	for _, u := range options.GetUnique() {
		_, err := joined(desc, u.GetColumn(), u.GetWhere(), true)
		errs = append(errs, err)
	}
	for _, r := range options.GetReference() {
		_, err := joined(desc, r.GetColumn(), "", false)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func checksOf(desc protoreflect.MessageDescriptor) (all []constraint, err error) {
	options := optionsOf(desc)
	if len(options.GetCheck()) == 0 {
		return nil, nil
	}
	columns := columnsOf(desc)
	for _, c := range options.GetCheck() {
		parsed, err := parseCheck(c.GetExpression(), columns.types)
		if err != nil {
			return nil, fmt.Errorf("constraint %s: %w", c.GetName(), err)
		}
		all = append(all, constraint{c.GetName(), c.GetExpression(), parsed, columns})
	}
	return all, nil
}

// result evaluates the constraint for r. It returns true, false or nil (NULL).
func (c constraint) result(r protoreflect.Message) (any, error) {
	at := &evalContext{column: func(name string) (any, error) { return c.columns.values[name](r) }}
	result := c.eval(at)
	return result, at.evalErr
}

func (c constraint) holds(r protoreflect.Message) error {
	result, err := c.result(r)
	switch {
	case err != nil:
		return txn.Errorf(errcode.InvalidArgument, "constraint %s: %w", c.name, err).With(errdetail.Constraint, c.name)
	case result == false:
		return txn.Errorf(errcode.InvalidArgument, "constraint %s: CHECK %s does not hold", c.name, c.expression).With(errdetail.Constraint, c.name)
	}
	return nil
}

// Unique returns a function that joins the columns of the message's ith UNIQUE constraint into one
// string. The function returns "" if the constraint does not apply, because a column is NULL or the
// WHERE condition is not met. Unique panics if the constraint is invalid; see CheckConstraints.
func Unique(of proto.Message, i int) func(proto.Message) string {
	u := optionsOf(of.ProtoReflect().Descriptor()).GetUnique()[i]
	join, err := joined(of.ProtoReflect().Descriptor(), u.GetColumn(), u.GetWhere(), true)
	if err != nil {
		panic("column: " + err.Error())
	}
	return func(m proto.Message) string {
		key, ok := join(m)
		if ok && (key == "" || key[0] == '%') && len(u.GetColumn()) == 1 {
			key = "%" + key // distinguish the empty string from "no value"
		}
		return key
	}
}

// Reference returns a function that joins the columns of the message's ith FOREIGN KEY constraint
// into the key of the referenced instance. The function returns "" if a column is NULL. Reference
// panics if the constraint is invalid; see CheckConstraints.
func Reference(of proto.Message, i int) func(proto.Message) string {
	join, err := joined(of.ProtoReflect().Descriptor(), optionsOf(of.ProtoReflect().Descriptor()).GetReference()[i].GetColumn(), "", false)
	if err != nil {
		panic("column: " + err.Error())
	}
	return func(m proto.Message) string {
		key, _ := join(m)
		return key
	}
}

// joined returns a function that joins the named columns into one key. That function returns false
// if a column is NULL or the WHERE condition is not met. If fold is true, citext values are
// lowercased.
func joined(desc protoreflect.MessageDescriptor, names []string, where string, fold bool) (func(proto.Message) (key string, ok bool), error) {
	columns := columnsOf(desc)
	if len(names) == 0 {
		return nil, errors.New("a constraint must name at least one column")
	}
	for _, name := range names {
		if typ, ok := columns.types[name]; !ok || typ == JSONB || strings.HasSuffix(typ, "[]") {
			return nil, fmt.Errorf("%s cannot be used in a constraint: it must be a mapped column that is neither jsonb nor an array", name)
		}
	}
	if where == "" {
		where = "true"
	}
	parsed, err := parseCheck(where, columns.types)
	if err != nil {
		return nil, err
	}
	condition := constraint{"", where, parsed, columns}
	return func(m proto.Message) (string, bool) {
		r := m.ProtoReflect()
		if result, err := condition.result(r); result != true || err != nil {
			return "", false
		}
		parts := make([]string, len(names))
		for i, name := range names {
			v, err := columns.values[name](r)
			switch v := v.(type) {
			case nil:
				return "", false
			case []byte:
				parts[i] = hex.EncodeToString(v)
			default:
				parts[i] = fmt.Sprint(v)
			}
			if err != nil {
				return "", false
			}
			if fold && columns.types[name] == "public.citext" {
				parts[i] = strings.ToLower(parts[i])
			}
		}
		return txn.JoinKey(parts...), true
	}, nil
}

package pgtype

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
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
	for _, c := range storedColumns(desc) {
		out.types[c.GetName()], out.values[c.GetName()] = c.GetType(), c.value
	}
	return out
}

// storedColumn is a column with the field that it stores.
type storedColumn struct {
	*rkcyv1.Column
	fd      protoreflect.FieldDescriptor
	options *rkcyv1.FieldOptions
	// described is nil if the field has no column option. part is the column's position among those of the field.
	described *described
	part      int
}

// storedColumns returns the columns of a message, in order.
func storedColumns(desc protoreflect.MessageDescriptor) (all []storedColumn) {
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
		d, err := describe(fd)
		if options.GetTransient() || err != nil { // CheckDescribed reports the error
			continue
		}
		columns := Described(fd)
		if columns == nil {
			columns = []*rkcyv1.Column{{Name: string(fd.Name()), Type: Type(fd)}}
		}
		for n, c := range columns {
			all = append(all, storedColumn{c, fd, options, d, n})
		}
	}
	return all
}

// value returns the value of the column, or nil for NULL.
func (c storedColumn) value(r protoreflect.Message) (any, error) {
	v, has := codec.Get(r.Interface(), c.fd)
	switch {
	case !has && Nullable(c.fd):
		return nil, nil // nil stands for NULL
	case c.described != nil && c.described.forms != nil:
		texts, err := c.described.appendValues(nil, v)
		if err != nil {
			return nil, err
		}
		return texts[c.part], nil
	case Type(c.fd) == JSONB:
		return "", nil // checks can only test jsonb columns for NULL
	}
	return encodeScalar(c.fd, v)
}

// CheckConstraints validates the check, unique, foreign_key and size_limit options of a message.
func CheckConstraints(desc protoreflect.MessageDescriptor) error {
	options := optionsOf(desc)
	_, err := checksOf(desc)
	_, sizeErr := sizeLimitsOf(desc)
	errs := []error{err, sizeErr}
	for _, u := range options.GetUnique() {
		if UniqueField(desc, u) == nil {
			_, err := joined(desc, u.GetColumn(), u)
			errs = append(errs, err)
		}
	}
	for _, r := range options.GetForeignKey() {
		_, err := joined(desc, r.GetColumn(), nil)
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
	// As in SQL, a CHECK constraint holds if its result is NULL.
	case result == false:
		return txn.Errorf(errcode.InvalidArgument, "constraint %s: CHECK %s does not hold",
			c.name, c.expression).With(errdetail.Constraint, c.name)
	}
	return nil
}

// UniqueShorthand returns the constraint for which the option unique of a field is short.
func UniqueShorthand(fd protoreflect.FieldDescriptor) *rkcyv1.Unique {
	column := string(fd.Name())
	if described := Described(fd); len(described) > 0 {
		column = described[0].GetName()
	}
	return &rkcyv1.Unique{Column: []string{column}, Where: `"` + strings.ReplaceAll(column, `"`, `""`) + `" <> ''`}
}

// UniqueField returns the field whose option unique is short for u, or nil if there is none. Such a constraint can
// reserve the field's values as they are.
func UniqueField(desc protoreflect.MessageDescriptor, u *rkcyv1.Unique) protoreflect.FieldDescriptor {
	for _, c := range storedColumns(desc) {
		isOnlyColumn := len(u.GetColumn()) == 1 && u.GetColumn()[0] == c.GetName()
		isString := c.fd.Kind() == protoreflect.StringKind && !c.fd.IsList()
		if isOnlyColumn && isString && !c.options.GetKey() && !u.GetNullsNotDistinct() && comparesAsText(c.GetType()) &&
			SameCheck(u.GetWhere(), UniqueShorthand(c.fd).GetWhere(), map[string]string{c.GetName(): Text}) {
			return c.fd
		}
	}
	return nil
}

// comparesAsText reports whether two values of a type are equal only if their texts are.
func comparesAsText(typ string) bool {
	name, _, _ := strings.Cut(typ, "(")
	return !slices.Contains([]string{"numeric", Real, Double, "public.citext", JSONB}, name) && !strings.HasSuffix(typ, "[]")
}

// Unique returns a function that joins the columns of the message's ith UNIQUE constraint into one
// string. The function returns "" if the constraint does not apply, because a column is NULL or the
// WHERE condition is not met. Unique panics if the constraint is invalid; see CheckConstraints.
func Unique(of proto.Message, i int) func(proto.Message) string {
	u := optionsOf(of.ProtoReflect().Descriptor()).GetUnique()[i]
	join, err := joined(of.ProtoReflect().Descriptor(), u.GetColumn(), u)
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
	join, err := joined(of.ProtoReflect().Descriptor(), optionsOf(of.ProtoReflect().Descriptor()).GetForeignKey()[i].GetColumn(), nil)
	if err != nil {
		panic("column: " + err.Error())
	}
	return func(m proto.Message) string {
		key, _ := join(m)
		return key
	}
}

// checkReferences returns a function that rejects an empty string in a single-column FOREIGN KEY. No
// instance has that key, and Reference cannot tell it from NULL.
func checkReferences(desc protoreflect.MessageDescriptor) func(protoreflect.Message) error {
	columns, all := columnsOf(desc), optionsOf(desc).GetForeignKey()
	return func(r protoreflect.Message) error {
		for _, reference := range all {
			names := reference.GetColumn()
			if len(names) != 1 || columns.values[names[0]] == nil {
				continue
			}
			if v, err := columns.values[names[0]](r); err == nil && v == "" {
				return txn.Errorf(errcode.InvalidArgument, "column %s is empty, but must hold the key of a %s",
					names[0], reference.GetConcern())
			}
		}
		return nil
	}
}

// CheckDelete returns an error with errcode.FailedPrecondition if the message has the option
// referenced_by, because PostgreSQL may then reject the deletion of its row.
func CheckDelete(m proto.Message) error {
	desc := m.ProtoReflect().Descriptor()
	names := optionsOf(desc).GetReferencedBy()
	if len(names) == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition, "a %s cannot be deleted, because other rows may refer to it through %s%s",
		desc.Name(), strings.Join(names, ", "), staffnote.New("to allow deletions, give its handler a ValidateDelete method")).
		With(errdetail.Constraint, names[0])
}

// equalityText returns the same text for all values of a type that PostgreSQL considers equal.
func equalityText(typ, text string) string {
	switch typ {
	case "numeric":
		if strings.Contains(text, ".") {
			return strings.TrimSuffix(strings.TrimRight(text, "0"), ".")
		}
	case Real, Double:
		if text == "-0" {
			return "0"
		}
	case "public.citext":
		// Lowercasing depends on the database's locale, so merge the letters that any locale merges, such
		// as the forms of sigma and the Turkish forms of i.
		return dotsAfterI.ReplaceAllString(strings.ToLower(strings.ToUpper(text)), "i")
	}
	return text
}

var dotsAfterI = regexp.MustCompile(`i\x{307}+`)

// joined returns a function that joins the named columns into one key. That function returns false
// if a column is NULL. If unique is not nil, its options apply, and equal values yield equal keys.
func joined(desc protoreflect.MessageDescriptor, names []string, unique *rkcyv1.Unique) (func(proto.Message) (key string, ok bool), error) {
	columns := columnsOf(desc)
	if len(names) == 0 {
		return nil, errors.New("a constraint must name at least one column")
	}
	for _, name := range names {
		if typ, ok := columns.types[name]; !ok || typ == JSONB || strings.HasSuffix(typ, "[]") {
			return nil, fmt.Errorf("%s cannot be used in a constraint: it must be a mapped column that is neither jsonb nor an array", name)
		}
	}
	where := cmp.Or(unique.GetWhere(), "true")
	parsed, err := parseCheck(where, columns.types)
	if err != nil {
		return nil, err
	}
	condition := constraint{"", where, parsed, columns}
	return func(m proto.Message) (string, bool) {
		r := m.ProtoReflect()
		// Unlike a CHECK constraint, a WHERE condition that yields NULL is not met.
		if result, err := condition.result(r); result != true || err != nil {
			return "", false
		}
		parts := make([]string, len(names))
		for i, name := range names {
			v, err := columns.values[name](r)
			switch v := v.(type) {
			case nil:
				if err == nil && unique.GetNullsNotDistinct() {
					continue
				}
				return "", false
			case []byte:
				parts[i] = hex.EncodeToString(v)
			default:
				parts[i] = fmt.Sprint(v)
			}
			if err != nil {
				return "", false
			}
			if unique != nil {
				parts[i] = equalityText(columns.types[name], parts[i])
			}
			if unique.GetNullsNotDistinct() {
				parts[i] = "=" + parts[i] // an empty part stands for NULL
			}
		}
		return txn.JoinKey(parts...), true
	}, nil
}

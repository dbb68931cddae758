// Package compat decides whether data that was stored with one definition of a protobuf message keeps its meaning under
// another. The generator applies it to the previously generated code, and a database to the models that it has recorded.
//
// The log holds the wire format and the tables hold columns and JSON, so a change must be harmless in all three. See
// docs/design/releases.md#compatible-changes.
//
// The package must depend on nothing but descriptors.
package compat

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Change is a difference that can alter the meaning of stored data.
type Change struct {
	// At is the message, field or enum of the new definition that has changed.
	At protoreflect.Descriptor
	// Problem describes the change and its remedy.
	Problem string
	// Unreserved is true if the new definition merely fails to reserve a number. That misreads nothing until the number
	// is used again. It is also how a release looks next to a later one.
	Unreserved bool
}

// String returns the problem, after the full name of its place.
func (c Change) String() string { return fmt.Sprintf("%s: %s", c.At.FullName(), c.Problem) }

// Compare returns the changes between two definitions of a message, including the messages and enums in its fields.
func Compare(old, now protoreflect.MessageDescriptor) []Change {
	c := &comparison{seen: map[[2]protoreflect.FullName]bool{}}
	c.message(old, now, nil)
	return c.changes
}

type comparison struct {
	// seen holds pairs of an old and a new type, because the uses of one old type may have got different new ones.
	seen    map[[2]protoreflect.FullName]bool
	changes []Change
}

func (c *comparison) misread(at protoreflect.Descriptor, format string, args ...any) {
	c.changes = append(c.changes, Change{At: at, Problem: fmt.Sprintf(format, args...)})
}

func (c *comparison) unreserved(at protoreflect.Descriptor, format string, args ...any) {
	c.changes = append(c.changes, Change{At: at, Problem: fmt.Sprintf(format, args...), Unreserved: true})
}

// enter reports whether the members of two messages or enums have yet to be compared.
func (c *comparison) enter(old, now protoreflect.Descriptor) bool {
	pair := [2]protoreflect.FullName{old.FullName(), now.FullName()}
	if c.seen[pair] {
		return false
	}
	c.seen[pair] = true
	switch {
	case !isOpaque(old) && !isOpaque(now):
		return true
	case old.FullName() == now.FullName(), isEmpty(old):
	case isEmpty(now) && !isOpaque(old): // its fields are removed
		return true
	default:
		c.misread(now, "it replaces %s, and stored data still has that type; restore the type", old.FullName())
	}
	return false
}

// isOpaque reports whether only its name identifies a type. The definition of an imported type may be unavailable. A
// well-known type means more than its fields: a Timestamp has the same ones as a Duration.
func isOpaque(d protoreflect.Descriptor) bool {
	return d.IsPlaceholder() || d.FullName().Parent() == "google.protobuf"
}

func isEmpty(d protoreflect.Descriptor) bool {
	return d.FullName() == "google.protobuf.Empty" || d.FullName() == "rkcy.v1.Empty"
}

func (c *comparison) message(old, now protoreflect.MessageDescriptor, ignored []protoreflect.FieldNumber) {
	if !c.enter(old, now) {
		return
	}
	for i := range old.Fields().Len() {
		if was := old.Fields().Get(i); !slices.Contains(ignored, was.Number()) {
			c.field(was, now)
		}
	}
	for i := range now.RequiredNumbers().Len() {
		if n := now.RequiredNumbers().Get(i); !old.RequiredNumbers().Has(n) {
			c.misread(now.Fields().ByNumber(n), "it has become required, but stored data may lack it; make it optional")
		}
	}
	for i := range old.ReservedRanges().Len() {
		r := old.ReservedRanges().Get(i)
		if n, found := firstFreed(r[0], r[1]-1, now.ReservedRanges().Has); found { // the end is exclusive
			c.unreserved(now, "number %d was reserved because stored data may contain it; restore \"reserved %[1]d;\" in the message", n)
		}
	}
}

// firstFreed returns the first number from first to last that is not reserved. It checks only the start of a huge
// range, such as "to max".
func firstFreed[N ~int32](first, last N, reserved func(N) bool) (n N, found bool) {
	for i := range min(int64(last)-int64(first), 1000) + 1 {
		if n := first + N(i); !reserved(n) {
			return n, true
		}
	}
	return 0, false
}

// field compares a stored field with whatever has taken its place in the message now.
func (c *comparison) field(was protoreflect.FieldDescriptor, now protoreflect.MessageDescriptor) {
	const addAnother = "restore it, and add a field with another name and number"
	number := was.Number()
	is, named := now.Fields().ByNumber(number), now.Fields().ByName(was.Name())
	reserved := now.ReservedRanges().Has(number)
	// The name of a removed field may pass to another one, provided that the two do not share a column.
	if named != nil && named != is && (!reserved || slices.Equal(columnsOf(was), columnsOf(named))) {
		c.misread(named, "it had the number %d, and stored data still has that number; %s", number, addAnother)
		return
	}
	if column, to := movedColumn(was, now); to != nil {
		c.misread(to, "column %s holds the values of field %s = %d; restore the columns and their order", column, was.Name(), number)
		return
	}
	switch {
	case is == nil && !reserved:
		c.unreserved(now, "field %s = %d was removed, but stored data may still contain it; add \"reserved %[2]d;\" to the message",
			was.Name(), number)
	case is == nil:
	case !holds(is, was):
		c.misread(is, "number %d had the type %s, and stored data still has that type; %s", number, typeText(was), addAnother)
	case was.HasPresence() != is.HasPresence():
		// Without presence, zero is stored as nothing. A call that sets a limit to 0 and one that leaves it alone would
		// become the same.
		c.misread(is, "it has gained or lost \"optional\" or a oneof, so a stored zero and an unset field would be confused; %s",
			addAnother)
	case (was.HasDefault() || is.HasDefault()) && was.Default().String() != is.Default().String():
		c.misread(is, "its default was %v, which is the value of stored data that lacks the field; restore the default", was.Default())
	case optionsOf(was).GetKey() != optionsOf(is).GetKey():
		c.misread(is, "the key has moved to another field, but instances are stored under the old one; restore the key")
	case newRival(was, is) != nil:
		c.misread(is, "it now shares a oneof with %s, but stored data may have both; take one of them out of it", newRival(was, is).Name())
	case was.Enum() != nil && is.Enum() != nil:
		c.enum(was.Enum(), is.Enum())
	case was.Message() != nil:
		c.message(was.Message(), is.Message(), nil)
	}
}

// holds reports whether every stored value of was is read as the same value of is. Protobuf tolerates more: it
// truncates an int64 to an int32, and makes a negative number unsigned. It also reads a string as bytes and a bool as a
// number, but their JSON differs.
func holds(is, was protoreflect.FieldDescriptor) bool {
	if was.IsList() != is.IsList() || was.IsMap() != is.IsMap() {
		return false
	}
	switch from, to := was.Kind(), is.Kind(); {
	case from == to:
		return true
	case from == protoreflect.Int32Kind && to == protoreflect.EnumKind:
		return !is.Enum().IsClosed() // a closed enum drops the numbers that it lacks
	case from == protoreflect.Int32Kind, from == protoreflect.EnumKind:
		return to == protoreflect.Int32Kind || to == protoreflect.Int64Kind
	case from == protoreflect.Uint32Kind:
		return to == protoreflect.Uint64Kind || to == protoreflect.Int64Kind
	default:
		return from == protoreflect.Sint32Kind && to == protoreflect.Sint64Kind
	}
}

func typeText(f protoreflect.FieldDescriptor) string {
	switch {
	case f.IsMap():
		return "map"
	case f.IsList():
		return "repeated " + f.Kind().String()
	}
	return f.Kind().String()
}

// newRival returns an earlier member of the oneof of is that could be set together with was, or nil.
func newRival(was, is protoreflect.FieldDescriptor) protoreflect.FieldDescriptor {
	oneof := is.ContainingOneof()
	for i := 0; oneof != nil && oneof.Fields().Get(i) != is; i++ {
		rival := oneof.Fields().Get(i)
		old := was.ContainingMessage().Fields().ByNumber(rival.Number())
		if old != nil && (was.ContainingOneof() == nil || was.ContainingOneof() != old.ContainingOneof()) {
			return rival
		}
	}
	return nil
}

func optionsOf(f protoreflect.FieldDescriptor) *rkcyv1.FieldOptions {
	options, _ := proto.GetExtension(f.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options
}

// columnsOf returns the names under which a field is stored in a row, or in JSON. Only a key can have several.
func columnsOf(f protoreflect.FieldDescriptor) (names []string) {
	for _, c := range optionsOf(f).GetColumn() {
		names = append(names, cmp.Or(c.GetName(), string(f.Name())))
	}
	if names == nil {
		return []string{string(f.Name())}
	}
	return names
}

// movedColumn returns a column of was that now belongs to another field, or to another part of the key, and that field.
func movedColumn(was protoreflect.FieldDescriptor, now protoreflect.MessageDescriptor) (string, protoreflect.FieldDescriptor) {
	for part, column := range columnsOf(was) {
		for i := range now.Fields().Len() {
			f := now.Fields().Get(i)
			if at := slices.Index(columnsOf(f), column); at >= 0 && (at != part || f.Number() != was.Number()) {
				return column, f
			}
		}
	}
	return "", nil
}

func (c *comparison) enum(old, now protoreflect.EnumDescriptor) {
	if !c.enter(old, now) {
		return
	}
	for i := range old.Values().Len() {
		was := old.Values().Get(i)
		is, named := now.Values().ByNumber(was.Number()), now.Values().ByName(was.Name())
		switch {
		case named != nil && named.Number() != was.Number():
			c.misread(now, "value %s had the number %d, and stored data still has that number; "+
				"restore it, and give new values unused numbers", was.Name(), was.Number())
		case is == nil && !now.ReservedRanges().Has(was.Number()):
			c.unreserved(now, "value %s = %d was removed, but stored data may still contain it; add \"reserved %[2]d;\" to the enum",
				was.Name(), was.Number())
		case is == nil, named != nil:
		case old.Values().ByName(is.Name()) != nil: // an alias remains, or the move of that value is reported
		case !now.ReservedNames().Has(was.Name()) && !old.ReservedNames().Has(is.Name()):
			// Only the author can tell a new name from a new value that has taken the number. The reservation is in
			// old if this is a hotfix of the release before the renaming.
			c.misread(now, "stored data has the number %d for %s, and would be read as %s; "+
				"give %[3]s an unused number or, if it is only a new name, add 'reserved \"%[2]s\";' to the enum",
				was.Number(), was.Name(), is.Name())
		}
	}
	for i := range old.ReservedRanges().Len() {
		r := old.ReservedRanges().Get(i)
		if n, found := firstFreed(r[0], r[1], now.ReservedRanges().Has); found {
			c.unreserved(now, "number %d was reserved because stored data may contain it; restore \"reserved %[1]d;\" in the enum", n)
		}
	}
}

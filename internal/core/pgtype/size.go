package pgtype

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The sizes in this file are upper bounds for what PostgreSQL stores. They ignore compression, which depends on the
// content and on the server's settings.
const (
	// MaxEntryBytes is the room for values in a btree entry: 2,704 bytes, less a header with a bitmap of NULLs.
	MaxEntryBytes = 2688
	// ValueOverhead is what each value needs besides its size, for its length and its alignment.
	ValueOverhead = 8
	// Unbounded is the MaxSize of a type whose values can have any size.
	Unbounded = 1 << 24
)

// MaxSize returns the size of the largest value of a type. If isKey is true, the value is part of a key.
func MaxSize(typ string, isKey bool) int {
	base, length := baseType(typ), modifierOf(typ)
	size := Unbounded
	switch {
	case base == "character": // PostgreSQL pads it, even in a key
		return utf8.UTFMax * max(length, 1)
	case base == "character varying" && length > 0:
		size = utf8.UTFMax * length
	case base == "numeric" && length > 0:
		size = numericSize(length)
	case sizerOf(typ) == nil:
		return fixedSize(typ)
	}
	if isKey {
		return min(size, txnlimit.MaxKeyBytes)
	}
	return size
}

// modifierOf returns the length or precision in a type's name, or 0.
func modifierOf(typ string) (n int) {
	if parts := typeParts.FindStringSubmatch(typ); parts != nil {
		n, _ = strconv.Atoi(parts[2])
	}
	return n
}

// fixedSize returns the size of a type whose values all have the same size, less what ValueOverhead covers.
func fixedSize(typ string) int {
	if typ == Boolean || typ == Smallint || typ == Integer {
		return 0
	}
	return 8
}

// numericSize returns the size of a numeric: a header, and two bytes for each full or partial group of four digits.
func numericSize(digits int) int { return digits/2 + 8 }

// sizerOf returns a function that returns the size of a value, given its text. It returns nil if all values of the type
// have the same size.
func sizerOf(typ string) func(text string) int {
	if element, isArray := strings.CutSuffix(typ, "[]"); isArray {
		return arraySizer(element)
	}
	switch baseType(typ) {
	case Text, "character varying", "public.citext", Bytea, "json", "tsvector":
		return func(s string) int { return len(s) }
	case "character":
		length := max(modifierOf(typ), 1)
		return func(s string) int { return len(s) + max(length-utf8.RuneCountInString(s), 0) }
	case "numeric":
		return func(s string) int { return numericSize(len(s)) }
	case JSONB: // every element but the first follows one of these characters, and has a header
		return func(s string) int {
			return len(s) + 16*(1+strings.Count(s, ",")+strings.Count(s, ":")+strings.Count(s, "[")+strings.Count(s, "{"))
		}
	}
	return nil
}

func arraySizer(element string) func(string) int {
	sizeOf := sizerOf(element)
	return func(s string) int {
		items, _ := ParseArray(s) // the column's Form has accepted it
		size := 32 + len(items)/8 // the header and the bitmap of NULLs
		for _, item := range items {
			switch {
			case item == nil:
			case sizeOf == nil:
				size += ValueOverhead + fixedSize(element)
			default:
				size += ValueOverhead + sizeOf(*item)
			}
		}
		return size
	}
}

// IsLookup reports whether a field, whose column has the given type, gets a btree index together with the key. That is so
// for the owner and tenant fields, by which the lists of end users are filtered, and for a sortable field with sql_index.
func IsLookup(fd protoreflect.FieldDescriptor, typ string) bool {
	name, rule := string(fd.Name()), optionsOf(fd.ContainingMessage()).GetVisibility()
	if name == rule.GetTenant() || slices.Contains(rule.GetOwner(), name) {
		return true
	}
	return fieldOptions(fd).GetSqlIndex() && typ != Bytea && typ != JSONB
}

// SizeLimits returns the limits that Fit enforces for a message: those of its size_limit option, and one for each btree
// index that its other options call for. The column of a nested field is its dotted path.
func SizeLimits(desc protoreflect.MessageDescriptor) []*rkcyv1.SizeLimit {
	options := optionsOf(desc)
	limits := slices.Clone(options.GetSizeLimit())
	add := func(columns ...string) { limits = append(limits, &rkcyv1.SizeLimit{Column: columns}) }
	var key []*rkcyv1.Column
	var keyNames []string
	stored := storedColumns(desc)
	for _, c := range stored {
		if c.options.GetKey() {
			key, keyNames = append(key, c.Column), append(keyNames, c.GetName())
		}
	}
	for _, c := range stored {
		if IsLookup(c.fd, c.GetType()) {
			add(append([]string{c.GetName()}, keyNames...)...)
		}
	}
	isUnmapped := func(o Order) bool {
		return !slices.ContainsFunc(stored, func(c storedColumn) bool { return c.GetName() == o.In })
	}
	for _, list := range options.GetList() {
		order, err := OrderOf(desc, list, key)
		if err != nil || slices.ContainsFunc(order, isUnmapped) { // the generator reports that
			continue
		}
		names := make([]string, len(order))
		for i, o := range order {
			names[i] = o.Name
			if o.Whole() {
				names[i] = o.In
			}
		}
		add(names...)
	}
	return limits
}

// sizeLimit is a compiled SizeLimit.
type sizeLimit struct {
	// what describes the origin of the limit, and name is its name, if it has one.
	what, name string
	// room is the limit for the sum of the values' sizes.
	room   int
	values []sizedValue
}

// sizedValue is a column or a nested field whose size varies.
type sizedValue struct {
	field string
	max   int
	size  func(protoreflect.Message) int
	// plain is set if the size is the length of a string field, and so less than that of the encoded message.
	plain bool
}

// sizeLimitsOf compiles the limits of a message, except for those that no instance can exceed.
func sizeLimitsOf(desc protoreflect.MessageDescriptor) (all []sizeLimit, err error) {
	for _, option := range SizeLimits(desc) {
		l := sizeLimit{what: option.GetName(), name: option.GetName(), room: int(cmp.Or(option.GetMaxBytes(), MaxEntryBytes))}
		if l.what == "" {
			l.what = "the SQL index on (" + strings.Join(option.GetColumn(), ", ") + ")"
		}
		largest := 0
		for _, name := range option.GetColumn() {
			v, err := sizedValueOf(desc, name)
			if err != nil {
				return nil, fmt.Errorf("size limit of %s: %w", l.what, err)
			}
			// Whatever does not vary is subtracted once, so that holds only adds up the rest.
			l.room -= ValueOverhead
			if v.size == nil {
				l.room -= v.max
			} else {
				l.values, largest = append(l.values, v), largest+v.max
			}
		}
		if l.room < 0 {
			return nil, fmt.Errorf("size limit of %s: max_bytes is too small for any row", l.what)
		}
		if largest > l.room {
			all = append(all, l)
		}
	}
	return all, nil
}

// sizedValueOf resolves the name of a column or the path of a nested field. The result has no size function if the size
// is fixed.
func sizedValueOf(desc protoreflect.MessageDescriptor, name string) (sizedValue, error) {
	for _, c := range storedColumns(desc) {
		if c.GetName() != name {
			continue
		}
		v := sizedValue{field: string(c.fd.Name()), max: MaxSize(c.GetType(), c.options.GetKey())}
		if sizeOf := sizerOf(c.GetType()); sizeOf != nil {
			text := c.textFunc()
			v.size = func(r protoreflect.Message) int { return sizeOf(text(r)) }
			v.plain = c.GetType() == Text && c.fd.Kind() == protoreflect.StringKind && !c.fd.IsList()
		}
		return v, nil
	}
	p, err := PathOf(desc, name)
	switch {
	case err != nil:
		return sizedValue{}, err
	case p.Whole():
		return sizedValue{}, errors.New(name + " is not a mapped column")
	case p.Type != Text: // the largest of the other types is the numeric for a uint64
		return sizedValue{field: name, max: numericSize(20)}, p.Ordered()
	}
	return sizedValue{field: name, max: Unbounded, size: func(r protoreflect.Message) int {
		v := protoreflect.ValueOfMessage(r)
		for part := range strings.SplitSeq(name, ".") {
			v = v.Message().Get(v.Message().Descriptor().Fields().ByName(protoreflect.Name(part)))
		}
		return len(v.String())
	}}, nil
}

// textFunc returns a function that returns the column's value as text, or "" if it is NULL or cannot be encoded.
func (c storedColumn) textFunc() func(protoreflect.Message) string {
	if c.fd.Kind() == protoreflect.StringKind && !c.fd.IsList() && len(c.options.GetColumn()) <= 1 { // avoid allocations
		return func(r protoreflect.Message) string { return r.Get(c.fd).String() }
	}
	isJSON := Type(c.fd) == JSONB
	return func(r protoreflect.Message) string {
		if isJSON {
			text, _ := encodeJSON(r, c.fd, true)
			return string(text)
		}
		value, _ := c.value(r)
		if b, isBytes := value.([]byte); isBytes {
			return string(b)
		}
		text, _ := value.(string)
		return text
	}
}

// holdsBelow returns a size such that the limit holds for every message whose encoding is shorter.
func (l sizeLimit) holdsBelow() int {
	// Padding, JSON and array headers can make a value larger than its encoding.
	if slices.ContainsFunc(l.values, func(v sizedValue) bool { return !v.plain }) {
		return 0
	}
	// A limit can count one field twice, as when the owner is also the key.
	return l.room / max(len(l.values), 1)
}

// holds returns an error that names the largest value, if the values together exceed the limit.
func (l sizeLimit) holds(r protoreflect.Message) error {
	total, largest, field := 0, 0, ""
	for _, v := range l.values {
		size := v.size(r)
		total += size
		if size > largest {
			largest, field = size, v.field
		}
	}
	if total <= l.room {
		return nil
	}
	left := max(l.room-(total-largest), 0)
	err := txn.Errorf(errcode.InvalidArgument, "field %s takes %d bytes, but %s has room for only %d; shorten it",
		field, largest, l.what, left).
		With(errdetail.Field, field).With(errdetail.LimitBytes, strconv.Itoa(left))
	if l.name != "" {
		err = err.With(errdetail.Constraint, l.name)
	}
	return err
}

// Limited reports whether a message has values whose size or nesting Fit limits.
func Limited(desc protoreflect.MessageDescriptor) bool {
	limits, _ := sizeLimitsOf(desc) // CheckConstraints reports the error
	return len(limits) > 0 || len(nestingFields(desc)) > 0
}

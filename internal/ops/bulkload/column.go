package bulkload

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// key describes the key of a Concern.
type key struct {
	field protoreflect.FieldDescriptor
	// parts is nil unless the key is composite.
	parts []*rkcyv1.Column
}

func keyOf(message protoreflect.MessageDescriptor) key {
	k := key{field: message.Fields().Get(0)} // a Concern that is defined by hand has no options
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		if options, _ := proto.GetExtension(field.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions); options.GetKey() {
			k.field = field
		}
	}
	if columns := pgtype.Described(k.field); len(columns) > 1 {
		k.parts = columns
	}
	return k
}

// join sets the key field of a row that gives the parts of its key.
func (k key) join(d draft) error {
	if !slices.ContainsFunc(d.keyParts, func(part string) bool { return part != "" }) {
		return nil
	}
	if missing := slices.Index(d.keyParts, ""); missing >= 0 {
		return fmt.Errorf("the key lacks its part %s", k.parts[missing].GetName())
	}
	if d.instance.Has(k.field) {
		return fmt.Errorf("give either %s or its parts, not both", k.field.Name())
	}
	d.instance.Set(k.field, protoreflect.ValueOfString(txn.JoinKey(d.keyParts...)))
	return nil
}

// column is what a name in a file stands for: a field, or a part of the key.
type column struct {
	// name is its path, such as "address.city".
	name string
	// outer has the fields that lead to the message with field.
	outer []protoreflect.FieldDescriptor
	field protoreflect.FieldDescriptor
	// part is the position of a part of the key, or -1.
	part int
	// isKey is true for the key field and for its parts.
	isKey bool
	// sqlType and form describe the field's SQL column. form is nil unless that restricts a string.
	sqlType *rkcyv1.Column
	form    pgtype.Form
	parse   parser
}

// columns resolves the names in a header or in an object. The column of an empty name is nil.
func (r *reader) columns(names []string) ([]*column, error) {
	columns := make([]*column, len(names))
	// One of the parts may have the name of the key field. Without the others, it stands for the whole key.
	byParts := slices.ContainsFunc(names, func(name string) bool {
		return r.key.partNamed(name) >= 0 && fold(name) != fold(r.key.field.TextName())
	})
	for i, name := range names {
		if strings.TrimSpace(name) == "" {
			continue
		}
		c, err := r.column(name, byParts)
		if err != nil {
			return nil, err
		}
		for j, earlier := range columns[:i] {
			if earlier != nil && c.overlaps(earlier) {
				return nil, fmt.Errorf("%q and %q set the same field; remove one of them", names[j], name)
			}
		}
		columns[i] = c
	}
	return columns, nil
}

// equal reports whether two columns, which may be nil, stand for the same thing.
func (c *column) equal(other *column) bool {
	if c == nil || other == nil {
		return c == other
	}
	return c.name == other.name && c.part == other.part
}

func (c *column) overlaps(other *column) bool {
	a, b := c.name+".", other.name+"."
	return strings.HasPrefix(a, b) || strings.HasPrefix(b, a)
}

func (k key) partNamed(name string) int {
	return slices.IndexFunc(k.parts, func(part *rkcyv1.Column) bool { return fold(part.GetName()) == fold(name) })
}

func (r *reader) column(name string, byParts bool) (*column, error) {
	c := &column{part: -1}
	if part := r.key.partNamed(name); part >= 0 && byParts {
		c.name, c.field = r.key.parts[part].GetName(), r.key.field
		c.part, c.sqlType = part, r.key.parts[part]
	} else if err := c.resolve(r.message, name); err != nil {
		return nil, err
	}
	if c.sqlType != nil && c.field.Kind() == protoreflect.StringKind && c.sqlType.GetType() != pgtype.Text {
		c.form, _ = pgtype.FormOf(c.sqlType.GetType(), c.sqlType.GetLabels()) // a type without one needs no check
	}
	c.parse = r.cells.parserOf(c, c.field)
	c.isKey = c.field == r.key.field && len(c.outer) == 0
	if c.isKey {
		c.parse = refusePadding(c.parse)
	}
	return c, nil
}

// resolve finds the field at a path.
func (c *column) resolve(message protoreflect.MessageDescriptor, path string) error {
	for name := range strings.SplitSeq(path, ".") {
		if c.field != nil {
			message = c.field.Message()
			if message == nil || c.field.Cardinality() == protoreflect.Repeated || message.FullName().Parent() == "google.protobuf" {
				return fmt.Errorf("%q is not a field; set %s as a whole", path, c.name)
			}
			c.outer = append(c.outer, c.field)
			c.name += "."
		}
		var err error
		c.field, err = fieldNamed(message, name)
		if err != nil {
			return err
		}
		c.name += c.field.TextName()
	}
	if described := pgtype.Described(c.field); len(described) == 1 && len(c.outer) == 0 {
		c.sqlType = described[0]
	}
	return nil
}

// fieldNamed returns the field with a name, or else the only one whose name or SQL column is another spelling of it.
func fieldNamed(message protoreflect.MessageDescriptor, name string) (protoreflect.FieldDescriptor, error) {
	if field := jsonfield.Of(message, name); field != nil {
		return field, nil
	}
	var known []string
	var similar []protoreflect.FieldDescriptor
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		known = append(known, field.TextName())
		columns := pgtype.Described(field)
		if fold(field.TextName()) == fold(name) || len(columns) == 1 && fold(columns[0].GetName()) == fold(name) {
			similar = append(similar, field)
		}
	}
	if len(similar) == 1 {
		return similar[0], nil
	}
	return nil, fmt.Errorf("%s has no field %.60q%s; remove it, or rename it to one of %s",
		message.Name(), name, suggest.Hint(name, known), strings.Join(known, ", "))
}

// fold returns what the spellings of a name have in common, such as "Show ID", "showId" and "show_id".
func fold(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '_' || r == '-' || r == '\uFEFF' || unicode.IsSpace(r) {
			return -1
		}
		return unicode.ToLower(r)
	}, name)
}

// set stores a value of the column in a row. It ignores an invalid Value, which stands for an empty cell.
func (c *column) set(d draft, value protoreflect.Value) error {
	if !value.IsValid() {
		return nil
	}
	if c.part >= 0 {
		d.keyParts[c.part] = value.String()
		return nil
	}
	at := d.instance
	for _, field := range c.outer {
		if err := checkOneof(at, field); err != nil {
			return err
		}
		at = at.Mutable(field).Message()
	}
	if err := checkOneof(at, c.field); err != nil {
		return err
	}
	at.Set(c.field, value)
	return nil
}

// checkOneof returns an error if setting a field would clear another.
func checkOneof(m protoreflect.Message, field protoreflect.FieldDescriptor) error {
	oneof := field.ContainingOneof()
	if oneof == nil || oneof.IsSynthetic() {
		return nil
	}
	if other := m.WhichOneof(oneof); other != nil && other != field {
		return fmt.Errorf("%s and %s exclude each other; leave one of them empty", other.Name(), field.Name())
	}
	return nil
}

// blame returns the error for a value that the column has refused.
func (c *column) blame(text string, err error) error {
	return fmt.Errorf("%s is %.60q: %w", c.name, text, err)
}

// refusePadding wraps the parser of a key. Nobody would find an instance whose key has a stray space.
func refusePadding(parse parser) parser {
	return func(d draft, text string, exact bool) (protoreflect.Value, error) {
		value, err := parse(d, text, exact)
		if err == nil && !exact && value.IsValid() && strings.TrimSpace(value.String()) != value.String() {
			err = errors.New("the key begins or ends with a space; remove that, or load the row from JSON")
		}
		return value, err
	}
}

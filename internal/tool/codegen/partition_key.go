package codegen

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// keyColumns returns the columns of the Concern's key, in order.
func (c *concernModel) keyColumns() []columnModel {
	return slices.DeleteFunc(slices.Clone(c.columns), func(col columnModel) bool { return !col.key })
}

func (c *concernModel) keyColumnNames() (names []string) {
	for _, col := range c.keyColumns() {
		names = append(names, col.name())
	}
	return names
}

// partitionKey resolves a Concern's partition_key option. Call it after collecting the fields.
func (c *collector) partitionKey(m *concernModel) {
	name, columns := concernOptions(m.message).GetPartitionKey(), m.keyColumns()
	if name == "" || len(columns) == 0 { // an invalid key has been reported
		return
	}
	names := m.keyColumnNames()
	switch field := string(m.key.Desc.Name()); {
	case slices.Contains(names, name):
		m.partitionColumn = name
	case len(names) > 1:
		c.errorf(m.message.Desc,
			"option (rkcy.v1.concern).partition_key is %q, but must name one column of the key; use one of %s",
			name, strings.Join(names, ", "))
	case name == field: // the key's only column may have another name than its field
		m.partitionColumn = names[0]
	default:
		c.errorf(m.message.Desc, "option (rkcy.v1.concern).partition_key is %q, but must be the key %s or a part of it, "+
			"because requests are routed by key; "+
			"instead of a separate field, give the key two columns: column: [{name: %q, type: \"text\"}, {name: %q, type: %q}]",
			name, field, name, names[0], columns[0].typ())
	}
}

// functionPartitionKey resolves the partition_key option of a function.
func (c *collector) functionPartitionKey(r *rpcModel) {
	name := r.function.GetPartitionKey()
	if name == "" {
		return
	}
	var names []string
	for _, f := range r.Input.Fields {
		switch f.Desc.Kind() {
		case protoreflect.BoolKind, protoreflect.EnumKind, protoreflect.FloatKind, protoreflect.DoubleKind,
			protoreflect.BytesKind, protoreflect.MessageKind, protoreflect.GroupKind:
		default:
			if f.Desc.IsList() {
				continue
			}
			if string(f.Desc.Name()) == name {
				r.partitionKey = f
				return
			}
			names = append(names, string(f.Desc.Name()))
		}
	}
	c.errorf(r.Desc, "partition_key is %q, but must name a string or integer field of %s that is not repeated; available fields: %s",
		name, typeName(r.Input), cmp.Or(strings.Join(names, ", "), "none"))
}

// near returns the source text of the txn.TypedStep method call that passes the partition key in the request in, or "".
func (p *apiPrinter) near(r *rpcModel, in string) string {
	if r.partitionKey == nil {
		return ""
	}
	value := in + "." + getter(r.partitionKey) + "()"
	if r.partitionKey.Desc.Kind() != protoreflect.StringKind {
		value = p.QualifiedGoIdent(protogen.GoImportPath("fmt").Ident("Sprint")) + "(" + value + ")"
	}
	return ".Near(" + value + ")"
}

// partitionPart returns the value of rkcyimpl.Concern.PartitionKey for keys that join the named columns.
func (c *concernModel) partitionPart(columns []string) int {
	i := slices.Index(columns, c.partitionColumn)
	if i == 0 && len(columns) == 1 {
		return int(logrecord.WholeKey)
	}
	return i + 1 // columns count from 1, and 0 means that there is no partition key
}

// ownPartitionKey returns the partition key of the Concern itself.
func (c *concernModel) ownPartitionKey() int { return c.partitionPart(c.keyColumnNames()) }

// uniquePartitionKey returns the partition key of the Concern that reserves the values of u.
func (c *concernModel) uniquePartitionKey(u uniqueModel) int {
	if u.field != nil { // a unique field is not a part of the key
		return 0
	}
	return c.partitionPart(concernOptions(c.message).GetUnique()[u.i].GetColumn())
}

// indexPartitionKey returns the partition key of the Concern that holds the lists of x. The list of a parent's children
// has the parent's key. The key of any other list is escaped even if it has only one part, so rkcyimpl.WholeKey does
// not apply to it.
func (c *concernModel) indexPartitionKey(x indexModel) int {
	if x.parent != nil {
		return x.parent.ownPartitionKey()
	}
	return 1 + slices.IndexFunc(x.parsed.By, func(f pgtype.IndexField) bool { return f.Column.GetName() == c.partitionColumn })
}

// partitionKeyField returns the source text that sets the field PartitionKey in a composite literal.
func (p *goPrinter) partitionKeyField(part int) string {
	if part == int(logrecord.WholeKey) {
		return "PartitionKey: " + p.QualifiedGoIdent(implPackage.Ident("WholeKey"))
	}
	return "PartitionKey: " + strconv.Itoa(part)
}

package codegen

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func fieldOptions(f *protogen.Field) *rkcyv1.FieldOptions {
	options, _ := proto.GetExtension(f.Desc.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options
}

// oneString reports whether a field is a non-repeated string.
func oneString(f *protogen.Field) bool {
	return f.Desc.Kind() == protoreflect.StringKind && f.Desc.Cardinality() != protoreflect.Repeated
}

// kindOf describes a field's type for error messages.
func kindOf(f *protogen.Field) string {
	switch {
	case f.Desc.IsMap():
		return "a map"
	case f.Desc.IsList():
		return "repeated"
	default:
		return "of kind " + f.Desc.Kind().String()
	}
}

// relations adds a secondary index for each field of a Concern that has the option refers_to. Call it after
// collecting all Concerns in the file, and the Concern's other indexes.
func (c *collector) relations(concern *concernModel, file *fileModel, byMessage map[string]*concernModel) {
	if concern.config {
		return
	}
	for _, f := range concern.message.Fields {
		options := fieldOptions(f)
		if options.GetRefersTo() == "" {
			continue
		}
		parent, name := byMessage[options.GetRefersTo()], "by_"+strings.ToLower(string(f.Desc.Name()))
		x := indexModel{
			option: &rkcyv1.Index{Name: name}, name: concern.name + "_" + name, method: camelCase(name, true), field: f, parent: parent,
		}
		switch {
		case parent == nil:
			c.errorf(f.Desc, "option (rkcy.v1.field).refers_to is %q, but must name a Concern message of the same file; %s",
				options.GetRefersTo(), file.knownConcerns())
		case parent.config:
			c.errorf(f.Desc, "refers_to names %s, a config Concern, which cannot have children; remove refers_to", options.GetRefersTo())
		case parent.insertOnly:
			c.errorf(f.Desc, "refers_to names %s, which is insert-only, so its rows cannot be read; remove refers_to",
				options.GetRefersTo())
		case !oneString(f):
			c.errorf(f.Desc,
				"a field with refers_to holds a key and must be a single string, but this field is %s; remove refers_to",
				kindOf(f))
		case options.GetTransient():
			c.errorf(f.Desc, "a transient field is not stored, so the child could never be removed from its parent; "+
				"remove the \"refers_to\" or \"transient\" option")
		case slices.Contains(concern.methods(), x.method):
			c.errorf(f.Desc, "refers_to generates the index %s, but a command or another index has the method %s; "+
				"rename or remove that one", name, x.method)
		case c.reserveIndex(concern, x.name, "the children of each parent", f.Desc, "rename the field"):
			concern.secondary = append(concern.secondary, x)
		}
	}
}

// unique collects a Concern's UNIQUE constraints, including those for which the options of its fields are short. Each is
// enforced by a separate Concern and table, which record the values that are in use.
func (c *collector) unique(concern *concernModel) {
	if concern.config {
		return
	}
	desc := concern.message.Desc
	for _, f := range concern.message.Fields {
		options, u := fieldOptions(f), pgtype.UniqueShorthand(f.Desc)
		switch {
		case !options.GetUnique():
			isOfField := func(u *rkcyv1.Unique) bool { return pgtype.UniqueField(desc, u) == f.Desc }
			if options.GetNormalize() && !slices.ContainsFunc(concernOptions(concern.message).GetUnique(), isOfField) {
				c.errorf(f.Desc, "the \"normalize\" option applies only to unique fields; remove \"normalize\", or add \"unique\"")
			}
		case options.GetKey():
			c.errorf(f.Desc, "a key is always unique; remove the \"unique\" option")
		case !oneString(f):
			c.errorf(f.Desc, "a unique field must be a single string, but this field is %s; remove the \"unique\" option", kindOf(f))
		case options.GetTransient():
			c.errorf(f.Desc, "a transient field is not stored, so its unique value could never be released; "+
				"remove the \"unique\" or \"transient\" option")
		case pgtype.UniqueField(desc, u) == nil:
			c.errorf(f.Desc, "the \"unique\" option of a field compares text, but this column's type can spell one value in several "+
				"ways; add unique: {column: %q} to the options of the Concern instead", u.GetColumn()[0])
		default:
			c.constraint(concern, u, 0, f.Desc, "rename the field")
		}
	}
	for i, u := range concernOptions(concern.message).GetUnique() {
		c.constraint(concern, u, i, desc, "set name in option unique")
	}
}

// constraint adds a UNIQUE constraint to concern.unique, or records an error at the .proto element d. i is its position
// in the Concern's options, which matters only if no field's option is short for it.
func (c *collector) constraint(concern *concernModel, option *rkcyv1.Unique, i int, d protoreflect.Descriptor, hint string) {
	u, names := uniqueModel{i: i}, option.GetColumn()
	if field := pgtype.UniqueField(concern.message.Desc, option); field != nil {
		u.field = concern.message.Fields[field.Index()]
		names = []string{string(field.Name())}
	}
	u.label = strings.Join(names, ", ")
	u.index = cmp.Or(option.GetName(), concern.name+"_"+strings.Join(names, "_"))
	for _, col := range concern.columns {
		if slices.Contains(option.GetColumn(), col.name()) {
			c.rejectRedaction(col.field)
		}
	}
	switch {
	case u.field != nil && slices.Contains(concern.methods(), u.method()):
		c.errorf(d, "a unique field generates the method %s, which is the name of a command; rename the command", u.method())
	case c.reserveIndex(concern, u.index, "the values of a unique field", d, hint):
		concern.unique = append(concern.unique, u)
	}
}

// reserveIndex reserves the name of an index Concern and its table, which store the given contents. If the name is
// invalid or in use, it records an error at the .proto element d and returns false.
func (c *collector) reserveIndex(of *concernModel, name, contents string, d protoreflect.Descriptor, hint string) bool {
	table := pgtype.IndexTable(name, of.existing)
	switch {
	case !validConcern.MatchString(name) || !validIdentifier.MatchString(name):
		c.errorf(d, "%s are stored in a Concern and a table that are both called %q, which must match %s; %s",
			contents, name, validIdentifier, hint)
	case !validIdentifier.MatchString(table):
		c.errorf(d, "%s are stored in table %q, whose name must match %s; %s", contents, table, validIdentifier, hint)
	case c.concerns[name] != nil:
		other := c.concerns[name]
		c.errorf(d, "%s are stored in a Concern called %q, and that name is taken by %s (%s); rename one of the two",
			contents, name, describe(other), position(other))
	case c.tables[table] != nil:
		other := c.tables[table]
		c.errorf(d, "%s are stored in table %q, and that name is taken by %s (%s); rename one of the two",
			contents, table, describe(other), position(other))
	default:
		c.concerns[name], c.tables[table] = d, d
		return true
	}
	return false
}

// references resolves the Concerns that FOREIGN KEY constraints refer to.
func (c *collector) references(concern *concernModel, byMessage map[string]*concernModel) {
	options := concernOptions(concern.message)
	if !concern.existing && len(options.GetForeignKey()) > 0 {
		c.errorf(concern.message.Desc, "the \"foreign_key\" option describes a constraint of an existing table; "+
			"to refer to another instance, give a field the option refers_to")
		return
	}
	for _, r := range options.GetForeignKey() {
		parent := byMessage[r.GetConcern()]
		keys := 0
		if parent != nil {
			keys = len(parent.keyColumns())
		}
		if keys == 0 || keys != len(r.GetColumn()) {
			c.errorf(concern.message.Desc,
				"the \"foreign_key\" option names %q, which must be a Concern in this file whose key has %d columns",
				r.GetConcern(), len(r.GetColumn()))
			continue
		}
		concern.references = append(concern.references, parent)
	}
}

// configConcern validates a config Concern, which has neither commands nor a table.
func (c *collector) configConcern(concern *concernModel) {
	c.names(concern)
	if concern.table != "" {
		c.errorf(concern.message.Desc, "a config Concern has no table; remove the \"table\" option")
	}
	if concernOptions(concern.message).GetPartitionKey() != "" {
		c.errorf(concern.message.Desc, "every processor has all instances of a config Concern; remove the \"partition_key\" option")
	}
	for _, f := range concern.message.Fields {
		options := fieldOptions(f)
		if options.GetKey() {
			c.key(concern, f, options)
		}
		for _, o := range []struct {
			name string
			used bool
		}{
			{"sql_index", options.GetSqlIndex()},
			{"transient", options.GetTransient() && !options.GetKey()},
			{"unique", options.GetUnique()},
			{"normalize", options.GetNormalize()},
			{"refers_to", options.GetRefersTo() != ""},
			{"sensitive", options.GetSensitive() && !options.GetKey()},
			{"secret", options.GetSecret() && !options.GetKey()},
		} {
			if o.used {
				c.errorf(f.Desc, "a config Concern has no table and takes no part in transactions; remove the %q option", o.name)
			}
		}
	}
	if concern.key == nil {
		c.errorf(concern.message.Desc, "a Concern needs a key; %s", keyHint)
	}
}

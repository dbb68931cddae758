package codegen

import (
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const keyHint = "mark one plain string field with [(rkcy.v1.field).key = true]"

func (c *collector) fields(concern *concernModel) {
	for _, f := range concern.message.Fields {
		options := fieldOptions(f)
		if options.GetKey() {
			c.key(concern, f, options)
		}
		if options.GetTransient() {
			if options.GetSqlIndex() {
				c.errorf(f.Desc,
					"a transient field has no column, so it cannot have an index; remove the \"sql_index\" or \"transient\" option")
			}
			continue
		}
		if oneString(f) && f.ResolvedFeatures.GetUtf8Validation() == descriptorpb.FeatureSet_NONE {
			c.errorf(f.Desc, "a text column holds valid UTF-8 only; remove features.utf8_validation = NONE, "+
				"or change the field's type to bytes")
		}
		col := columnModel{field: f, key: options.GetKey(), index: options.GetSqlIndex() && !options.GetKey()}
		if len(options.GetColumn()) == 0 { // otherwise the column need not have the name of the field
			c.column(f)
		}
		if pgtype.Described(f.Desc) == nil {
			concern.columns = append(concern.columns, col)
			continue
		}
		if err := pgtype.CheckDescribed(f.Desc); err != nil {
			c.errorf(f.Desc, "option (rkcy.v1.field).column: %s", err)
			continue
		}
		for _, col.described = range pgtype.Described(f.Desc) { // a composite key has several columns
			concern.columns = append(concern.columns, col)
		}
	}
	if concern.key == nil {
		c.errorf(concern.message.Desc, "a Concern needs a key; %s", keyHint)
	}
}

func (c *collector) key(concern *concernModel, f *protogen.Field, options *rkcyv1.FieldOptions) {
	if concern.key != nil {
		c.errorf(f.Desc, "a Concern has one key, and field %s is already marked as the key; remove one", concern.key.Desc.Name())
	} else {
		concern.key = f
	}
	switch {
	case f.Desc.IsMap():
		c.errorf(f.Desc, "the key is a map; %s", keyHint)
	case f.Desc.IsList():
		c.errorf(f.Desc, "the key is repeated; %s", keyHint)
	case f.Desc.Kind() != protoreflect.StringKind:
		c.errorf(f.Desc, "the key is of kind %s; %s", f.Desc.Kind(), keyHint)
	case f.Oneof != nil && !f.Oneof.Desc.IsSynthetic():
		c.errorf(f.Desc, "the key is a member of oneof %s, but every instance has a key; %s", f.Oneof.Desc.Name(), keyHint)
	case f.Desc.HasPresence():
		c.errorf(f.Desc, "the key is optional, but every instance has a key; "+
			"remove the \"optional\" label (in proto2 and editions: use features.field_presence = IMPLICIT)")
	}
	if options.GetTransient() {
		c.errorf(f.Desc, "the key is transient, but a row needs its key; remove the \"transient\" option")
	}
	c.rejectRedaction(f)
}

// rejectRedaction reports an error if a key field or unique field is marked for redaction. Keep the
// options that it checks in sync with those that sensitive.Field checks.
func (c *collector) rejectRedaction(f *protogen.Field) {
	const reason = "keys and unique values appear in logs and tools, and cannot be redacted; remove "
	if fieldOptions(f).GetSecret() {
		c.errorf(f.Desc, reason+"the \"secret\" option")
	}
	if fieldOptions(f).GetSensitive() {
		c.errorf(f.Desc, reason+"the \"sensitive\" option")
	}
	if f.Desc.Options().(*descriptorpb.FieldOptions).GetDebugRedact() {
		c.errorf(f.Desc, reason+"the \"debug_redact\" option")
	}
	if sensitive.Password(f.Desc) {
		c.errorf(f.Desc, "keys and unique values appear in logs and tools, but this field is named like a password; store a hash instead")
	}
}

func (c *collector) column(f *protogen.Field) {
	name := string(f.Desc.Name())
	switch {
	case strings.HasPrefix(name, platformPrefix):
		c.errorf(f.Desc, "the column prefix %s is reserved for the platform; rename the field, or mark it transient", platformPrefix)
	case systemColumns[name]:
		c.errorf(f.Desc, "every PostgreSQL table has a system column %s; rename the field, or mark it transient", name)
	case !validIdentifier.MatchString(name):
		c.errorf(f.Desc, "the name of a column must match %s; rename the field, or mark it transient", validIdentifier)
	}
}

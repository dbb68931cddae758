package codegen

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// collector builds models from the options in .proto files and accumulates errors.
type collector struct {
	errs []error
	// hasEndUsers is true if the program has a method for end users.
	hasEndUsers bool
	// concerns and tables map each Concern name and table name to the element that declared it.
	// They span all files, so that duplicate names are detected.
	concerns map[string]protoreflect.Descriptor
	tables   map[string]protoreflect.Descriptor
	goNames  map[protogen.GoImportPath]goNames
	// messages holds the valid Concerns of the files collected so far, except config Concerns, by message name.
	messages map[protoreflect.FullName]*concernModel
}

// collect returns a model for each file that is to be generated and declares Concerns or generated methods.
func collect(files []*protogen.File) ([]*fileModel, error) {
	c := &collector{
		concerns: map[string]protoreflect.Descriptor{},
		tables:   map[string]protoreflect.Descriptor{},
		goNames:  map[protogen.GoImportPath]goNames{},
		messages: map[protoreflect.FullName]*concernModel{},

		hasEndUsers: slices.ContainsFunc(files, admitsEndUsers),
	}
	// The names of all files come first, because a Concern's names can collide with those of a later file in its package.
	for _, f := range files {
		if c.goNames[f.GoImportPath] == nil {
			c.goNames[f.GoImportPath] = goNames{}
		}
		c.goNames[f.GoImportPath].addFile(f)
	}
	var models []*fileModel
	for _, f := range files {
		known := len(c.errs)
		model := c.file(f)
		c.camelCase(f, files)
		if !f.Generate {
			c.errs = c.errs[:known] // discard an imported file's errors; they are reported when that file is generated
			continue
		}
		if len(model.concerns)+len(model.apis) > 0 {
			models = append(models, model)
		}
	}
	return models, errors.Join(c.errs...)
}

// errorf records an error, prefixed with the position and name of the offending element.
func (c *collector) errorf(d protoreflect.Descriptor, format string, args ...any) {
	c.errs = append(c.errs, fmt.Errorf("%s: %s: %s", position(d), describe(d), fmt.Sprintf(format, args...)))
}

func position(d protoreflect.Descriptor) string {
	file := d.ParentFile()
	if loc := file.SourceLocations().ByDescriptor(d); loc.Path != nil {
		return fmt.Sprintf("%s:%d", file.Path(), loc.StartLine+1)
	}
	return file.Path()
}

func describe(d protoreflect.Descriptor) string {
	switch d := d.(type) {
	case protoreflect.MessageDescriptor:
		return "message " + string(d.Name())
	case protoreflect.EnumDescriptor:
		return "enum " + string(d.Name())
	case protoreflect.ServiceDescriptor:
		return "service " + string(d.Name())
	case protoreflect.MethodDescriptor:
		return fmt.Sprintf("rpc %s.%s", d.Parent().Name(), d.Name())
	default:
		return fmt.Sprintf("field %s.%s", d.Parent().Name(), d.Name())
	}
}

func (c *collector) file(f *protogen.File) *fileModel {
	model := &fileModel{proto: f}
	byMessage := map[string]*concernModel{}
	for _, m := range f.Messages {
		if concern := c.message(m); concern != nil {
			model.concerns = append(model.concerns, concern)
			byMessage[string(m.Desc.Name())] = concern
		}
	}
	// Each pass needs the earlier ones for the whole file. Indexes must avoid the names of commands, and refer to other
	// Concerns. The services for clients refer to all of these.
	for _, s := range f.Services {
		c.service(s, model, byMessage)
	}
	for _, concern := range model.concerns {
		c.unique(concern)
		c.secondaryIndexes(concern)
		c.relations(concern, model, byMessage)
		c.references(concern, byMessage)
	}
	for _, concern := range model.concerns {
		c.compensations(concern)
		c.insertOnly(concern)
		c.visibility(concern)
		c.goNames[f.GoImportPath].addConcern(c, concern)
		if !concern.config && concern.key != nil { // without a key, it has been reported, and no rpc could use it
			c.messages[concern.message.Desc.FullName()] = concern
		}
	}
	for _, s := range f.Services {
		if api := c.api(s, c.goNames[f.GoImportPath]); api != nil {
			model.apis = append(model.apis, api)
		}
	}
	return model
}

// message returns the model for m, or nil if m is not a Concern.
func (c *collector) message(m *protogen.Message) *concernModel {
	c.nested(m)
	if !proto.HasExtension(m.Desc.Options(), rkcyv1.E_Concern) {
		c.strayFields(m)
		return nil
	}
	options := concernOptions(m)
	concern := &concernModel{message: m, name: options.GetName(), table: options.GetTable(), config: options.GetConfig(),
		existing: options.GetExisting(), insertOnly: options.GetInsertOnly(), schema: options.GetSchema(),
		versionColumns: options.GetVersionColumns()}
	if concern.name == "" {
		concern.name = ConcernName(string(m.Desc.Name()))
	}
	if concern.config {
		c.configConcern(concern)
		return concern
	}
	if concern.table == "" {
		concern.table = concern.name
	}
	c.names(concern)
	c.tableName(concern)
	c.fields(concern)
	c.partitionKey(concern)
	c.lists(concern, options.GetList())
	lookupLists(concern)
	if err := pgtype.CheckConstraints(m.Desc); err != nil {
		c.errorf(m.Desc, "option (rkcy.v1.concern).check: %s", err)
	}
	return concern
}

// insertOnly rejects the features that an insert-only Concern cannot have, because they find rows by key.
func (c *collector) insertOnly(concern *concernModel) {
	for _, parent := range concern.references {
		if parent.insertOnly {
			c.errorf(concern.message.Desc,
				"option (rkcy.v1.concern).foreign_key: %s is insert-only, so its rows cannot be referenced",
				parent.message.Desc.Name())
		}
	}
	if concern.versionColumns && (!concern.existing || concern.insertOnly) {
		c.errorf(concern.message.Desc, "only an existing table with a key can gain version columns; remove \"version_columns\"")
	}
	described := func(col columnModel) bool { return col.key && col.described != nil }
	switch {
	case !concern.insertOnly:
	case !concern.existing:
		c.errorf(concern.message.Desc, "only an existing table can be insert-only; remove \"insert_only\", or set \"existing\"")
	case len(concern.commands)+len(concern.unique)+len(concern.secondary)+len(concern.indexes) > 0,
		slices.ContainsFunc(concern.columns, described):
		c.errorf(concern.message.Desc, "an insert-only Concern cannot have commands, relations, unique values, "+
			"indexes, lists or key columns; remove them, or give the table a primary key")
	}
}

// lists validates the entries of the Concern's list option, and records the database index that
// each one needs.
func (c *collector) lists(concern *concernModel, lists []string) {
	var key []*rkcyv1.Column
	kept := map[string]bool{}
	for _, col := range concern.columns {
		kept[col.name()] = true
		if col.key {
			key = append(key, &rkcyv1.Column{Name: col.name(), Type: col.typ()})
		}
	}
	for _, text := range lists {
		order, err := pgtype.OrderOf(concern.message.Desc, text, key)
		for _, o := range order {
			if err == nil && !kept[o.In] {
				err = fmt.Errorf("%s has no column, so a list cannot be ordered by it", o.Name)
			}
		}
		if err != nil {
			c.errorf(concern.message.Desc, "option (rkcy.v1.concern).list: %s", err)
			continue
		}
		concern.indexes = append(concern.indexes, pgtype.Index(order))
	}
}

// lookupLists adds an index for each field by which lists are filtered; see pgtype.IsLookup. It ends with the key, so a
// page is cheap however many rows have the same value. Call it after lists.
func lookupLists(concern *concernModel) {
	term := func(col columnModel) string { return pgtype.Quote(col.name()) + pgtype.Collation(col.typ()) }
	var key []string
	for _, col := range concern.keyColumns() {
		key = append(key, term(col))
	}
	for i, col := range concern.columns {
		if concern.insertOnly || col.key || !pgtype.IsLookup(col.field.Desc, col.typ()) {
			continue
		}
		concern.columns[i].index = false // the index below replaces a plain one
		// A list that is ordered by the column first has such an index already.
		prefix := term(col) + ", "
		if !slices.ContainsFunc(concern.indexes, func(index string) bool { return strings.HasPrefix(index, prefix) }) {
			concern.indexes = append(concern.indexes, prefix+strings.Join(key, ", "))
		}
	}
}

func (c *collector) names(concern *concernModel) {
	d := concern.message.Desc
	if !validConcern.MatchString(concern.name) {
		c.errorf(d, "the Concern's name %q must match %s; set it with option (rkcy.v1.concern).name", concern.name, validConcern)
	}
	if other := c.concerns[concern.name]; other != nil {
		c.errorf(d, "the Concern's name %q is taken by %s (%s); set another with option (rkcy.v1.concern).name",
			concern.name, describe(other), position(other))
	} else {
		c.concerns[concern.name] = d
	}
}

func (c *collector) tableName(concern *concernModel) {
	d := concern.message.Desc
	name := concern.table
	if concern.schema != "" {
		name = concern.schema + "." + name
	}
	switch {
	case concern.schema != "" && !concern.existing:
		c.errorf(d, "the \"schema\" option is allowed only for existing tables, because migrations create tables in "+
			"the first schema of the search path; remove \"schema\", or set \"existing\"")
	case c.tables[name] != nil:
		other := c.tables[name]
		c.errorf(d, "table %q is taken by %s (%s); set another with option (rkcy.v1.concern).table",
			name, describe(other), position(other))
	case concern.existing: // another program has named the table, so the rules below do not apply
		c.tables[name] = d
	case !validIdentifier.MatchString(concern.table):
		c.errorf(d, "the table's name %q must match %s; set it with option (rkcy.v1.concern).table", concern.table, validIdentifier)
	case strings.HasPrefix(concern.table, platformPrefix), strings.HasPrefix(concern.table, "pg_"):
		c.errorf(d, "the table's name %q is reserved (%s*, pg_*); set another with option (rkcy.v1.concern).table",
			concern.table, platformPrefix)
	default:
		c.tables[name] = d
	}
}

// nested reports an error for each Concern option or field option in the messages nested inside m.
func (c *collector) nested(m *protogen.Message) {
	for _, n := range m.Messages {
		if proto.HasExtension(n.Desc.Options(), rkcyv1.E_Concern) {
			c.errorf(n.Desc, "a Concern must be a message at the top level of its file; move it out of %s", m.Desc.Name())
		} else {
			c.strayFields(n)
		}
		c.nested(n)
	}
}

// strayFields rejects field options in a message that is not a Concern, except for secret, which a request or a result
// needs too.
func (c *collector) strayFields(m *protogen.Message) {
	for _, f := range m.Fields {
		onlySecret := proto.Equal(fieldOptions(f), &rkcyv1.FieldOptions{Secret: true})
		if proto.HasExtension(f.Desc.Options(), rkcyv1.E_Field) && !onlySecret {
			c.errorf(f.Desc, "option (rkcy.v1.field) is valid only in a Concern; "+
				"mark the message with option (rkcy.v1.concern) = {}, or remove the field option")
		}
	}
}

// Generate adds the generated files to the plugin's response. The returned error joins all errors
// found in the files to generate.
func Generate(plugin *protogen.Plugin) error {
	plugin.SupportedFeatures = uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL |
		pluginpb.CodeGeneratorResponse_FEATURE_SUPPORTS_EDITIONS)
	plugin.SupportedEditionsMinimum = descriptorpb.Edition_EDITION_PROTO3
	plugin.SupportedEditionsMaximum = descriptorpb.Edition_EDITION_2023

	files, err := collect(plugin.Files)
	if err != nil {
		return err
	}
	for _, f := range files {
		prefix := f.proto.GeneratedFilenamePrefix
		writeGo(plugin.NewGeneratedFile(prefix+".rkcy.go", f.proto.GoImportPath), f)
		if len(f.concerns) > 0 {
			writeSQL(plugin.NewGeneratedFile(prefix+".rkcy.sql", f.proto.GoImportPath), f)
		}
	}
	return nil
}

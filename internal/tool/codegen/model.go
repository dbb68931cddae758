package codegen

import (
	"slices"
	"time"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fileModel describes a .proto file and the Concerns and client-facing services that it declares.
type fileModel struct {
	proto    *protogen.File
	concerns []*concernModel
	apis     []*apiModel
}

// concernModel is a validated Concern, ready for printing.
type concernModel struct {
	message *protogen.Message
	name    string
	// accessorName is the name of the function that returns the Concern's commands for a txn.Tx.
	accessorName string
	// config is true for a config Concern, for which only message, name and key are set.
	config bool
	table  string
	// existing is true if the Concern maps to a table that was created outside the platform.
	existing bool
	// versionColumns is true if the existing table has gained the platform's columns.
	versionColumns bool
	// insertOnly is true if the existing table has no key.
	insertOnly bool
	// schema is the schema of an existing table, or "" to use the search path.
	schema string
	key    *protogen.Field
	// partitionColumn is the name of the key column that is the partition key, or "".
	partitionColumn string
	columns         []columnModel
	commands        []commandModel
	unique          []uniqueModel
	// secondary holds the secondary indexes.
	secondary []indexModel
	// indexes holds the SQL column list of each index that the list and visibility options need.
	indexes []string
	// references holds the target Concern of each entry of the foreign_key option.
	references []*concernModel
	// visibility is the rule for end users. It is nil if the rule is invalid.
	visibility *access.Rule
	// memberships is set if the Concern has a valid option membership.
	memberships *access.Memberships
}

// needsHandler reports whether the Concern's handler has required methods.
func (c *concernModel) needsHandler() bool { return len(c.commands) > 0 || c.visibility.Custom }

// uniqueModel is a UNIQUE constraint.
type uniqueModel struct {
	// field is set if the constraint makes one field unique; see pgtype.UniqueField.
	field *protogen.Field
	// i is the index of the constraint in the Concern's unique option.
	i int
	// label is the field name, or the list of the constraint's columns.
	label string
	// index is the name shared by the Concern and the table that record which values are in use.
	index string
}

type columnModel struct {
	field *protogen.Field
	key   bool
	index bool
	// described is the column as pgtype.Described returns it, or nil if it returns none.
	described *rkcyv1.Column
}

func (c columnModel) name() string {
	if c.described != nil {
		return c.described.GetName()
	}
	return string(c.field.Desc.Name())
}

func (c columnModel) typ() string {
	if c.described != nil {
		return c.described.GetType()
	}
	return pgtype.Type(c.field.Desc)
}

func (c columnModel) textual() bool { return pgtype.Textual(c.field.Desc) }

func (c columnModel) nullable() bool {
	return pgtype.Nullable(c.field.Desc) && !c.described.GetNotNull()
}

type commandModel struct {
	method   *protogen.Method
	options  *rkcyv1.CommandOptions
	readOnly bool
	// compensation is the source text of the fields of a txn.Step that declare the step's saga compensation.
	compensation []string
	// outside is nil unless the command makes external calls.
	outside *outsideModel
}

func (c commandModel) bestEffort() bool { return c.outside != nil && c.outside.bestEffort }

// outsideModel holds the parsed external option of a command. Zero values select the defaults.
type outsideModel struct {
	within, timeout     time.Duration
	backoff, maxBackoff time.Duration
	bestEffort          bool
}

// goNames maps the package-level Go names generated for every Concern to their descriptions. It
// excludes the names generated for commands.
func (c *concernModel) goNames() map[string]string {
	m := c.message.GoIdent.GoName
	if c.config {
		return map[string]string{
			m + "Concern": "the name of the Concern",
			m + "Of":      "the instance lookup function",
		}
	}
	return map[string]string{
		m + "Concern": "the name of the Concern",
		m + "Create":  "the constructor of the create step",
		m + "Read":    "the constructor of the read step",
		m + "Update":  "the constructor of the update step",
		m + "Upsert":  "the constructor of the upsert step",
		m + "Ensure":  "the constructor of the ensure step",
		m + "Delete":  "the constructor of the delete step",
		m + "Calls":   "the type of the accessor",
		m + "Handler": "the interface of the handler",
		m + "Mapping": "the storage mapping",
	}
}

// fitted reports whether the Concern has check or column options, or limited values. If it does, the generated code
// uses pgtype.Fit to check before each commit that the instance can be stored in its table.
func (c *concernModel) fitted() bool {
	options := concernOptions(c.message)
	return len(options.GetCheck())+len(options.GetForeignKey()) > 0 || pgtype.Limited(c.message.Desc) ||
		slices.ContainsFunc(c.columns, func(col columnModel) bool { return col.described != nil })
}

func concernOptions(m *protogen.Message) *rkcyv1.ConcernOptions {
	options, _ := proto.GetExtension(m.Desc.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	return options
}

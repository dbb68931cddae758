package codegen

import (
	"cmp"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// indexModel is a secondary index.
type indexModel struct {
	option *rkcyv1.Index
	// i is the position of option in the Concern's options.
	i int
	// name is the name of the index Concern, and method is the name of the accessor's method.
	name, method string
	parsed       *pgtype.SecondaryIndex
	// field and parent are set if the index belongs to a field with refers_to. The key of each list is then the key of
	// a parent, and option has only a name.
	field  *protogen.Field
	parent *concernModel
}

var validIndexName = regexp.MustCompile(`^[a-z][a-z0-9]*(_[a-z0-9]+)*$`)

// listColumns are the columns of the table of a secondary index.
var listColumns = []rkcyimpl.Column{
	{Name: "value", Type: pgtype.Text, Key: true},
	{Name: "entries", Type: pgtype.Bytea, NotNull: true},
}

// secondaryIndexes collects the entries of a Concern's index option. Call it after collecting the commands.
func (c *collector) secondaryIndexes(concern *concernModel) {
	d := concern.message.Desc
	for i, option := range concernOptions(concern.message).GetIndex() {
		stored := cmp.Or(option.GetStoredName(), option.GetName())
		x := indexModel{option: option, i: i, name: concern.name + "_" + stored, method: camelCase(option.GetName(), true)}
		parsed, err := pgtype.NewSecondaryIndex(d, i)
		_, ambiguous := pgtype.ParseFilter(d, option.GetWhere()) // stricter, because an index that exists must stay usable
		switch {
		case concern.config:
			c.errorf(d, "a config Concern has no table and takes no part in transactions; remove the \"index\" option")
		case !validIndexName.MatchString(option.GetName()):
			c.errorf(d, "the index name %q must be in lower snake case, such as \"by_customer\"", option.GetName())
		case !validIndexName.MatchString(stored):
			c.errorf(d, "index %s: its stored_name %q must be in lower snake case", option.GetName(), stored)
		case err != nil:
			c.errorf(d, "index %s: %s", option.GetName(), err)
		case ambiguous != nil:
			c.errorf(d, "index %s: \"where\": %s; if the index is deployed, also give it a new stored_name", option.GetName(), ambiguous)
		case slices.Contains(concern.methods(), x.method):
			c.errorf(d, "index %s: its method %s has the name of a command or another index; rename the index", option.GetName(), x.method)
		case c.reserveIndex(concern, x.name, "the lists of an index", d, "rename the index"):
			x.parsed = parsed
			concern.secondary = append(concern.secondary, x)
		}
	}
}

// methods returns the names of the accessor's methods for the commands and indexes that have been collected.
func (c *concernModel) methods() []string {
	methods := []string{"Create", "Read", "Update", "Upsert", "Ensure", "Delete", "ScheduleCall", "CancelCall", "AsCaller", "RequireRole"}
	for _, cmd := range c.commands {
		methods = append(methods, cmd.method.GoName)
	}
	for _, u := range c.unique {
		if u.field != nil {
			methods = append(methods, u.method())
		}
	}
	for _, x := range c.secondary {
		methods = append(methods, x.method)
	}
	return methods
}

// camelCase converts a field or column name to a Go identifier.
func camelCase(name string, exported bool) string {
	var b strings.Builder
	for _, word := range columnWord.FindAllString(name, -1) {
		if exported || b.Len() > 0 {
			word = strings.ToUpper(word[:1]) + word[1:]
		}
		b.WriteString(word)
	}
	if exported { // spell it as in the field's getter
		return GoName(b.String())
	}
	return b.String()
}

// variable returns the name of the package-level variable that holds the index's column.Index.
func (x indexModel) variable() string { return "index_" + x.name }

// indexDefinitions prints the Indexes field of the Concern's rkcyimpl.Concern.
func (p *goPrinter) indexDefinitions() {
	if len(p.secondary) == 0 {
		return
	}
	p.P("Indexes: []", implPackage.Ident("Index"), "{")
	for _, x := range p.secondary {
		v, partitionKey := x.variable(), ""
		if part := p.indexPartitionKey(x); part != 0 {
			partitionKey = ", " + p.partitionKeyField(part)
		}
		if x.parent != nil {
			layout := strconv.Quote("refers_to " + strconv.Itoa(int(x.field.Desc.Number())))
			p.P("{Name: ", strconv.Quote(x.name), ", Value: ", p.parentKey(x), ", Layout: ", layout, partitionKey, ",")
			p.P("Inputs: ", implPackage.Ident("ReferenceInputs"), "(", strconv.Quote(string(x.field.Desc.Name())), ")},")
			continue
		}
		p.P("{Name: ", strconv.Quote(x.name), ", Value: ", v, ".Value, Order: ", v, ".Order, Layout: ", v,
			".Layout(), Inputs: ", v, ".Inputs", partitionKey, "},")
	}
	p.P("},")
}

// indexMethods prints the accessor's method for each secondary index.
func (p *goPrinter) indexMethods() {
	for _, x := range p.secondary {
		if x.parent != nil {
			p.doc(x.method+" returns the "+p.typ+" instances that refer to the given "+x.parent.message.GoIdent.GoName+
				", ordered by key.", "")
			p.rangeMethod(x, "parentKey string", "parentKey")
			continue
		}
		p.P()
		p.P("var ", x.variable(), " = ", columnPackage.Ident("NewIndex"), "(new(", p.typ, "), ", x.i, ")")
		taken := []string{"c", x.variable(), p.packageName(concernPackage), p.packageName(implPackage)}
		if p.keyParts() != nil { // see readFunc
			taken = append(taken, p.packageName(txnPackage), p.packageName(rkcyPackage))
		}
		var fields, names, parameters []string
		for i, f := range x.parsed.By {
			name := camelCase(f.Name, false)
			// The parameter must be no keyword, and must not shadow a name that the method's signature or body uses.
			if !token.IsIdentifier(name) || types.Universe.Lookup(name) != nil || slices.Contains(taken, name) ||
				slices.Contains(names, name) {
				name = "by" + strconv.Itoa(i+1) + "_" + name
			}
			fields, names, parameters = append(fields, f.Name), append(names, name),
				append(parameters, name+" "+p.parameterType(f, f.Nullable))
		}
		text := x.method + " returns the " + p.typ + " instances"
		if len(fields) > 0 {
			text += " with the given " + list(fields)
		}
		p.doc(text+", ordered by "+strings.Join(append(slices.Clone(x.option.GetOrder()), "key"), ", then by ")+".", "")
		if where := x.option.GetWhere(); where != "" {
			p.P("// The index contains only the instances where ", strings.Join(strings.Fields(where), " "), ".")
		}
		if slices.ContainsFunc(x.parsed.By, func(f pgtype.IndexField) bool { return f.Nullable }) {
			p.P("// A nil argument selects the instances in which the field is not set.")
		}
		p.rangeMethod(x, strings.Join(parameters, ", "), x.variable()+".ValueOf("+strings.Join(names, ", ")+")")
	}
}

// rangeMethod prints the method of an index, given the expression that selects a list.
func (p *goPrinter) rangeMethod(x indexModel, parameters, value string) {
	keyAndInstance, bound := p.keyType()+", *"+p.typ, "struct{}"
	if x.parsed != nil {
		if f, ok := x.parsed.Leading(); ok {
			bound = p.parameterType(f, false)
		}
	}
	p.P("func (c ", p.typ, "Calls) ", x.method, "(", parameters, ") ", concernPackage.Ident("Range"),
		"[", keyAndInstance, ", ", bound, "] {")
	p.P("return ", implPackage.Ident("NewRange"), "[", bound, "](c.tx, ", implPackage.Ident("Source"), "[", keyAndInstance, "]{")
	source := "Concern: " + p.typ + "Concern, Index: " + strconv.Quote(x.name) + ", Read: " + p.readFunc() +
		", KeyOf: (*" + p.typ + ")." + getter(p.key) + ","
	if x.parsed != nil {
		source += " Sorter: " + x.variable() + ","
	}
	if p.keyParts() != nil {
		source += " Parse: Parse" + p.keyType() + ","
	}
	p.P(source)
	p.P("}, ", value, ")")
	p.P("}")
}

// method returns the name of the accessor's method that looks up a value of a unique field.
func (u uniqueModel) method() string { return "ReadBy" + camelCase(u.label, true) }

// lookupMethods prints the accessor's method for each unique field.
func (p *goPrinter) lookupMethods() {
	for _, u := range p.unique {
		if u.field == nil {
			continue
		}
		p.doc(u.method()+" reads the "+p.typ+" that has the given "+u.label+". If there is none, the error has errcode.NotFound.", "")
		p.P("func (c ", p.typ, "Calls) ", u.method(), "(value string) (*", p.typ, ", error) {")
		p.P("return ", implPackage.Ident("Lookup"), "(c.tx, ", strconv.Quote(u.index), ", ", p.uniqueForm(u, "value"),
			", ", p.readFunc(), ", ", p.uniqueValue(u), ")")
		p.P("}")
		p.findBy(u)
	}
}

// parameterType returns the Go type of the parameter for an indexed field.
func (p *goPrinter) parameterType(f pgtype.IndexField, nullable bool) string {
	in := p.concernModel.message
	for _, parent := range f.Parents {
		in = in.Fields[parent.Index()].Message
	}
	field := in.Fields[f.Field.Index()]
	typ := scalarType(p.GeneratedFile, field)
	if parts := p.keyParts(); field == p.key && len(f.Parents) == 0 && parts != nil {
		return parts[f.Part].typ
	}
	if nullable && field.Message == nil && f.Field.Kind() != protoreflect.BytesKind {
		return "*" + typ
	}
	return typ
}

// scalarType returns the type that the getter of a singular field returns.
func scalarType(g *protogen.GeneratedFile, f *protogen.Field) string {
	switch {
	case f.Enum != nil:
		return g.QualifiedGoIdent(f.Enum.GoIdent)
	case f.Message != nil:
		return "*" + g.QualifiedGoIdent(f.Message.GoIdent)
	}
	kind := f.Desc.Kind().String()
	for _, r := range [][2]string{
		{"sint", "int"}, {"sfixed", "int"}, {"fixed", "uint"}, {"float", "float32"}, {"double", "float64"}, {"bytes", "[]byte"},
	} {
		if bits, ok := strings.CutPrefix(kind, r[0]); ok {
			return r[1] + bits
		}
	}
	return kind
}

package codegen

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

const (
	decimalPackage = protogen.GoImportPath("github.com/shopspring/decimal")
	strconvPackage = protogen.GoImportPath("strconv")
)

// keyPart is a field of a generated key type.
type keyPart struct{ name, typ, column string }

// asInt64 returns the expression for an integer part of the key k.
func (part keyPart) asInt64() string {
	if part.typ == "int32" {
		return "int64(k." + part.name + ")"
	}
	return "k." + part.name
}

// keyParts returns the fields of the Concern's key type. It returns nil if the key is a single column that is not
// an integer, because a string then needs no conversion.
func (c *concernModel) keyParts() (parts []keyPart) {
	for _, col := range c.keyColumns() {
		part := keyPart{typ: "string", column: col.name()}
		switch col.typ() {
		case pgtype.Smallint, pgtype.Integer:
			part.typ = "int32"
		case pgtype.Bigint:
			part.typ = "int64"
		}
		parts = append(parts, part)
	}
	if len(parts) == 1 && parts[0].typ == "string" {
		return nil
	}
	for i, name := range partNames(c.keyColumnNames()) {
		parts[i].name = name
	}
	return parts
}

var columnWord = regexp.MustCompile(`[A-Za-z0-9]+`)

// partNames returns a distinct exported Go name for each column. It drops a first word that all columns share,
// so d_w_id and d_id become WId and Id.
func partNames(columns []string) []string {
	words, shared := make([][]string, len(columns)), true
	for i, column := range columns {
		words[i] = columnWord.FindAllString(column, -1)
		// The rest must begin with a letter to be an identifier. Words are alphanumeric, and digits sort before letters.
		shared = shared && len(words[i]) > 1 && words[i][0] == words[0][0] && words[i][1][0] > '9'
	}
	var names []string
	for _, list := range words {
		if shared {
			list = list[1:]
		}
		name := camelCase(strings.Join(list, "_"), true)
		if name == "" || name[0] <= '9' {
			name = "Part" + name
		}
		for name == "String" || slices.Contains(names, name) { // the key type has a method String
			name += "_"
		}
		names = append(names, name)
	}
	return names
}

// keyType returns the Go type in which an application passes the Concern's keys.
func (c *concernModel) keyType() string {
	if c.keyParts() == nil {
		return "string"
	}
	return c.message.GoIdent.GoName + "Key"
}

// keyText returns the Go expression that converts a value of the key type to a string.
func (c *concernModel) keyText(value string) string {
	if c.keyParts() == nil {
		return value
	}
	return value + ".String()"
}

// keyNames returns the package-level names that are generated for the key type of a message, with descriptions.
func keyNames(message string) map[string]string {
	return map[string]string{message + "Key": "the type of the key", "Parse" + message + "Key": "the parser of the key"}
}

// GoNames returns the package-level Go names that may be generated for a Concern without commands,
// given the Go name of its message. No other message in the package should have one of these names.
func GoNames(message string) []string {
	c := &concernModel{message: &protogen.Message{GoIdent: protogen.GoIdent{GoName: message}}}
	names := slices.AppendSeq(slices.Collect(maps.Keys(c.goNames())), maps.Keys(keyNames(message)))
	return append(names, plural(message), "New"+message)
}

// methodName returns name, with underscores appended until no field of the message uses it. protoc-gen-go resolves
// its own conflicts in the same way.
func (p *goPrinter) methodName(name string) string {
	for slices.ContainsFunc(p.concernModel.message.Fields, func(f *protogen.Field) bool {
		setter, _ := f.MethodName("Set")
		return name == f.GoName || name == getter(f) || name == setter || f.Oneof != nil && name == f.Oneof.GoName
	}) {
		name += "_"
	}
	return name
}

// typedKey prints the Concern's key type, if it has one.
func (p *goPrinter) typedKey() {
	parts, typ := p.keyParts(), p.keyType()
	if parts == nil {
		return
	}
	var pointers []string
	p.doc(typ+" is the key of "+p.typ+" instances, with one field per column.", "")
	p.P("type ", typ, " struct {")
	for _, part := range parts {
		p.P(part.name, " ", part.typ, " // column ", strconv.Quote(part.column))
		pointers = append(pointers, "&k."+part.name)
	}
	p.P("}")
	p.doc("String returns the key as it appears in the field "+string(p.key.Desc.Name())+" and in tools.", "")
	p.P("func (k ", typ, ") String() string {")
	p.joinKey(parts)
	p.P("}")
	p.doc("Parse"+typ+" is the inverse of "+typ+".String. Its errors have the code errcode.InvalidArgument.", "")
	p.P("func Parse", typ, "(key string) (k ", typ, ", err error) {")
	p.P("if err := ", columnPackage.Ident("ScanKey"), "(", p.typ, "Concern, key, ", strings.Join(pointers, ", "), "); err != nil {")
	p.P("return ", typ, "{}, err")
	p.P("}")
	p.P("return k, nil")
	p.P("}")
	method := p.methodName("Key")
	p.doc(method+" returns the parts of the key. It panics if the key is malformed. A stored instance always has a valid key.", "")
	p.P("func (x *", p.typ, ") ", method, "() ", typ, " {")
	p.P("k, err := Parse", typ, "(x.", getter(p.key), "())")
	p.P("if err != nil {")
	p.P("panic(err)")
	p.P("}")
	p.P("return k")
	p.P("}")
}

// joinKey prints statements that return what txn.JoinKey would for the parts of k, with a single allocation.
func (p *goPrinter) joinKey(parts []keyPart) {
	if len(parts) == 1 { // an integer; the smallest ones need no allocation at all
		p.P("return ", strconvPackage.Ident("FormatInt"), "(", parts[0].asInt64(), ", 10)")
		return
	}
	p.P("key := make([]byte, 0, 128)")
	for i, part := range parts {
		key := "key"
		if i > 0 {
			key = "append(key, '/')"
		}
		if part.typ == "string" {
			p.P("key = ", columnPackage.Ident("AppendKeyPart"), "(", key, ", k.", part.name, ")")
		} else {
			p.P("key = ", strconvPackage.Ident("AppendInt"), "(", key, ", ", part.asInt64(), ", 10)")
		}
	}
	p.P("return string(key)")
}

var numericType = regexp.MustCompile(`^numeric(\(.*\))?$`)

// isDecimal reports whether the column gets a typed getter and setter.
func (c columnModel) isDecimal() bool { return !c.key && numericType.MatchString(c.typ()) }

// checkTyped prints the statements that precede the call of a validation method. They reject a client's instance if
// its typed getters would panic.
func (p *goPrinter) checkTyped(method string) {
	arguments := map[string][]string{"ValidateCreate": {"nil", "in"}, "ValidateUpdate": {"before", "after"}}[method]
	if method == "ValidateCreate" && p.keyParts() != nil {
		p.P("if _, err := Parse", p.keyType(), "(in.(*", p.typ, ").", getter(p.key), "()); err != nil {")
		p.P("return err")
		p.P("}")
	}
	if arguments == nil || !slices.ContainsFunc(p.columns, columnModel.isDecimal) {
		return
	}
	for _, c := range p.columns {
		if c.isDecimal() {
			arguments = append(arguments, strconv.Itoa(int(c.field.Desc.Number())))
		}
	}
	p.P("if err := ", columnPackage.Ident("CheckDecimals"), "(", strings.Join(arguments, ", "), "); err != nil {")
	p.P("return err")
	p.P("}")
}

// decimals prints a typed getter and setter for each numeric column.
func (p *goPrinter) decimals() {
	for _, c := range p.columns {
		if !c.isDecimal() {
			continue
		}
		field, number := string(c.field.Desc.Name()), int(c.field.Desc.Number())
		get, set := p.methodName(c.field.GoName+"Decimal"), p.methodName("Set"+c.field.GoName+"Decimal")
		p.doc(get+" returns "+field+", or zero if it is empty. It panics if "+field+" is not a finite number.", "")
		p.P("func (x *", p.typ, ") ", get, "() ", decimalPackage.Ident("Decimal"), " {")
		name := strconv.Quote(string(c.field.Desc.FullName()))
		p.P("return ", columnPackage.Ident("ParseDecimal"), "(x.", getter(c.field), "(), ", name, ")")
		p.P("}")
		p.doc(set+" sets "+field+". The command is rejected unless d fits "+c.typ()+" without rounding.", "")
		p.P("func (x *", p.typ, ") ", set, "(d ", decimalPackage.Ident("Decimal"), ") { ",
			columnPackage.Ident("SetDecimal"), "(x, ", number, ", d) }")
	}
}

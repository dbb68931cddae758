package codegen

import (
	"slices"
	"strconv"
	"strings"
)

// derived prints the Unique and References fields of the Concern's rkcyimpl.Concern.
func (p *goPrinter) derived() {
	if len(p.unique) > 0 {
		p.P("Unique: []", implPackage.Ident("Unique"), "{")
		for _, u := range p.unique {
			p.P("{")
			p.P("Field: ", strconv.Quote(u.label), ",")
			p.P("Index: ", strconv.Quote(u.index), ",")
			if part := p.uniquePartitionKey(u); part != 0 {
				p.P(p.partitionKeyField(part), ",")
			}
			if u.field == nil {
				p.P("Value: ", columnPackage.Ident("Unique"), "(new(", p.typ, "), ", u.i, "),")
				p.P("},")
				continue
			}
			p.P("Value: ", p.uniqueValue(u), ",")
			p.P("},")
		}
		p.P("},")
	}
	relations := slices.DeleteFunc(slices.Clone(p.secondary), func(x indexModel) bool { return x.parent == nil })
	if len(p.references)+len(relations) > 0 {
		p.P("References: []", implPackage.Ident("Reference"), "{")
		for i, parent := range p.references {
			p.P("{Concern: ", parent.message.GoIdent.GoName, "Concern, Key: ", columnPackage.Ident("Reference"),
				"(new(", p.typ, "), ", i, ")},")
		}
		for _, x := range relations {
			p.P("{Concern: ", x.parent.message.GoIdent.GoName, "Concern, Key: ", p.parentKey(x), ", Index: ", strconv.Quote(x.name), "},")
		}
		p.P("},")
	}
}

// uniqueValue returns the source text of the function that reads a unique field.
func (p *goPrinter) uniqueValue(u uniqueModel) string {
	return "func(m " + p.message + ") string { return " + p.uniqueForm(u, "m.(*"+p.typ+")."+getter(u.field)+"()") + " }"
}

// uniqueForm returns the expression that converts a value of a unique field to the form in which it is compared.
func (p *goPrinter) uniqueForm(u uniqueModel, value string) string {
	if fieldOptions(u.field).GetNormalize() {
		return p.QualifiedGoIdent(concernPackage.Ident("Normalize")) + "(" + value + ")"
	}
	return value
}

// parentKey returns the source text of the function that reads the field of a relation.
func (p *goPrinter) parentKey(x indexModel) string {
	return "func(m " + p.message + ") string { return m.(*" + p.typ + ")." + getter(x.field) + "() }"
}

// defaultValidateDelete prints the ValidateDelete field for a Concern to which foreign keys refer. A method of
// the handler replaces it.
func (p *goPrinter) defaultValidateDelete() {
	if len(concernOptions(p.concernModel.message).GetReferencedBy()) > 0 {
		p.P("ValidateDelete: func(_ ", p.context, ", m ", p.message, ") error { return ", columnPackage.Ident("CheckDelete"), "(m) },")
	}
}

// list formats words for use in a sentence, as in "a, b and c".
func list(words []string) string {
	if n := len(words); n > 1 {
		return strings.Join(words[:n-1], ", ") + " and " + words[n-1]
	}
	return strings.Join(words, "")
}

// config prints all the code for a config Concern.
func (p *goPrinter) config() {
	t := p.typ
	definition := p.QualifiedGoIdent(implPackage.Ident("ConfigConcern"))
	p.doc(p.constructorName()+" returns the config Concern's definition. If validate is not nil, it can reject", "")
	p.P("// an instance before it is published.")
	p.P("func ", p.constructorName(), "(validate func(*", t, ") error) ", definition, " {")
	p.P("d := ", definition, "{")
	p.P("Name: ", t, "Concern,")
	p.P("New: func() ", p.message, " { return new(", t, ") },")
	p.P("KeyOf: func(m ", p.message, ") string { return m.(*", t, ").", getter(p.key), "() },")
	p.P("}")
	p.P("if validate != nil {")
	p.P("d.Validate = func(m ", p.message, ") error { return validate(m.(*", t, ")) }")
	p.P("}")
	p.P("return d")
	p.P("}")
	p.doc(t+"Of returns the "+t+" with the given "+string(p.key.Desc.Name())+", as published when the current batch began.", "")
	p.P("// ok is false if there is no such instance.")
	p.P("func ", t, "Of(ctx ", p.context, ", id string) (found *", t, ", ok bool) {")
	p.P("return ", implPackage.Ident("ConfigOf"), "[*", t, "](ctx, ", t, "Concern, id)")
	p.P("}")
}

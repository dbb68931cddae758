package codegen

import "slices"

// isFree reports whether the accessor can have a convenience method with the given name. A command or an index of the
// application takes precedence, because its name may be in stored transactions.
func (c *concernModel) isFree(method string) bool { return !slices.Contains(c.methods(), method) }

// findAndEdit prints the accessor's methods that wait for an instance.
func (p *goPrinter) findAndEdit() {
	t, receiver := p.typ, "func (c "+p.typ+"Calls) "
	if p.isFree("Find") {
		p.doc("Find reads an instance and waits for it. Unlike Read, it does not fail if there is none.", "")
		p.P(receiver, "Find(id ", p.keyType(), ") (_ *", t, ", found bool, _ error) {")
		p.P("return ", txnPackage.Ident("Found"), "(c.Read(id).Get())")
		p.P("}")
	}
	if p.isFree("Edit") {
		p.doc("Edit waits for an instance, passes it to change, and updates the fields that have changed. If the instance", "")
		p.P("// is missing or change fails, the future has that error. A saga cannot use Edit.")
		p.P(receiver, "Edit(id ", p.keyType(), ", change func(*", t, ") error) ", txnPackage.Ident("Future"), "[*", t, "] {")
		p.P("return ", implPackage.Ident("Edit"), "(c.tx, ", t, "Read(id), (*", t, ").", getter(p.key), ", change)")
		p.P("}")
	}
}

// findBy prints the form of a unique field's lookup for which absence is not an error.
func (p *goPrinter) findBy(u uniqueModel) {
	name := "FindBy" + camelCase(u.label, true)
	if !p.isFree(name) {
		return
	}
	p.doc(name+" is like "+u.method()+", but does not fail if there is no such instance.", "")
	p.P("func (c ", p.typ, "Calls) ", name, "(value string) (_ *", p.typ, ", found bool, _ error) {")
	p.P("return ", txnPackage.Ident("Found"), "(c.", u.method(), "(value))")
	p.P("}")
}

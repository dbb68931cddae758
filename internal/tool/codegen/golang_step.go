package codegen

import (
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
)

// stepSource is the source text of a step. It is printed as a literal, because a txn.Step is so large that passing it
// through constructors would cost more than most handlers do.
type stepSource struct {
	// txn is the name under which package txn is imported, and result is the name of the result's message.
	txn, result string
	// fields holds the elements of the literal, such as "Key: id".
	fields []string
}

// untyped returns an expression of type txn.Step.
func (s stepSource) untyped() string {
	return s.txn + ".Step{\n" + strings.Join(s.fields, ",\n") + ",\n}"
}

// newResult returns an expression for txn.TypedStep.NewResult.
func (s stepSource) newResult() string {
	return fmt.Sprintf("func() *%s { return new(%[1]s) }", s.result)
}

// typed returns an expression of type txn.TypedStep.
func (s stepSource) typed() string {
	return fmt.Sprintf("%s.TypedStep[*%s]{Step: %s, NewResult: %s}", s.txn, s.result, s.untyped(), s.newResult())
}

// builtinStep returns the step of one of c's built-in commands, such as "Read". key is an expression of type string.
func (p *goPrinter) builtinStep(c *concernModel, command, key, payload string) stepSource {
	access := "Access_ACCESS_WRITE"
	if command == "Read" {
		access = "Access_ACCESS_READ"
	}
	if payload == "" {
		payload = p.QualifiedGoIdent(implPackage.Ident("EmptyPayload")) + "()"
	}
	step := p.newStep(c, key, p.QualifiedGoIdent(txnPackage.Ident("Command"+command)), access, payload, c.message)
	switch {
	case c.insertOnly: // the row cannot be deleted
	case command == "Create":
		step.fields = append(step.fields, "Compensation: "+step.txn+".CommandDelete")
	case command == "Delete":
		step.fields = append(step.fields, "Compensation: "+step.txn+".CommandCreate", "CompensateWithResult: true")
	}
	return step
}

// commandStep is like builtinStep, for a user-defined command.
func (p *goPrinter) commandStep(c *concernModel, cmd commandModel, key, payload string) stepSource {
	access := "Access_ACCESS_WRITE"
	if cmd.readOnly || cmd.bestEffort() { // neither leaves anything to undo
		access = "Access_ACCESS_READ"
	}
	step := p.newStep(c, key, strconv.Quote(string(cmd.method.Desc.Name())), access, payload, cmd.method.Output)
	step.fields = append(step.fields, cmd.compensation...)
	if cmd.outside != nil {
		step.fields = append(step.fields, "IsExternal: true")
	}
	return step
}

func (p *goPrinter) newStep(c *concernModel, key, command, access, payload string, result *protogen.Message) stepSource {
	name := c.message.GoIdent.GoImportPath.Ident(c.message.GoIdent.GoName + "Concern")
	return stepSource{
		txn:    p.packageName(txnPackage),
		result: p.QualifiedGoIdent(result.GoIdent),
		fields: []string{
			"Concern: " + p.QualifiedGoIdent(name) + ", Key: " + key + ", Command: " + command,
			"Access: " + p.QualifiedGoIdent(rkcyPackage.Ident(access)) + ", Payload: " + payload,
		},
	}
}

// stepMethod describes the two functions of a command: the constructor of its step, and the method that calls it.
type stepMethod struct {
	name, parameters string
	step             stepSource
	// doc continues the constructor's comment after "returns a step that".
	doc string
}

// builtinMethods returns the built-in commands that the Concern has.
func (p *goPrinter) builtinMethods() []stepMethod {
	method := func(command, parameters, key, payload, doc string) stepMethod {
		return stepMethod{command, parameters, p.builtinStep(p.concernModel, command, key, payload), doc}
	}
	t, key := p.typ, "in."+getter(p.key)+"()"
	create := method("Create", "in *"+t, key, "in", "creates in. Its result is the new instance.")
	if p.insertOnly {
		return []stepMethod{create}
	}
	update := p.QualifiedGoIdent(implPackage.Ident("UpdatePayload")) + "(in, paths...)"
	given := "the " + t + " with the given " + string(p.key.Desc.Name()) + "."
	return []stepMethod{
		create,
		method("Read", "id "+p.keyType(), p.keyText("id"), "", "reads "+given),
		method("Update", "in *"+t+", paths ...string", key, update,
			"copies the fields named by paths from in. At least one path is required;\n"+
				"// txn.AllFields selects every field. The step's result is the updated "+t+"."),
		method("Upsert", "in *"+t+", paths ...string", key, update,
			"creates in if it does not exist, and is otherwise like "+t+"Update."),
		method("Ensure", "in *"+t, key, "in",
			"creates in if it does not exist. Its result is the new or the existing instance."),
		method("Delete", "id "+p.keyType(), p.keyText("id"), "", "deletes "+given+" Its result is the deleted instance."),
	}
}

// commandMethod describes a user-defined command.
func (p *goPrinter) commandMethod(cmd commandModel) stepMethod {
	m, id, in := cmd.method, p.local("id"), p.local("in")
	return stepMethod{
		name:       m.GoName,
		parameters: id + " " + p.keyType() + ", " + in + " *" + p.QualifiedGoIdent(m.Input.GoIdent),
		step:       p.commandStep(p.concernModel, cmd, p.keyText(id), in),
		doc:        "runs " + m.GoName + " on the " + p.typ + " with the given " + string(p.key.Desc.Name()) + ".",
	}
}

// stepConstructors prints the constructor of each command's step.
func (p *goPrinter) stepConstructors() {
	for _, m := range p.builtinMethods() {
		p.stepConstructor(m, "")
	}
	for _, cmd := range p.commands {
		p.stepConstructor(p.commandMethod(cmd), cmd.method.Comments.Leading)
	}
}

func (p *goPrinter) stepConstructor(m stepMethod, comment protogen.Comments) {
	p.doc(p.typ+m.name+" returns a step that "+m.doc, comment)
	p.P("func ", p.typ, m.name, "(", m.parameters, ") ", p.step, "[*", m.step.result, "] {")
	p.P("return ", m.step.typed())
	p.P("}")
}

// callMethod prints the accessor's method for a command.
func (p *goPrinter) callMethod(receiver string, m stepMethod, comment protogen.Comments) {
	p.doc(m.name+" calls the step "+p.typ+m.name+".", comment)
	p.P("func (", receiver, " ", p.typ, "Calls) ", m.name, "(", m.parameters, ") ", m.step.txn, ".Future[*", m.step.result, "] {")
	p.P("return ", m.step.txn, ".FutureOf(", receiver, ".tx.Call(", m.step.untyped(), "), ", m.step.newResult(), ")")
	p.P("}")
}

package codegen

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Packages that the generated code of a service imports.
const (
	servicePackage = protogen.GoImportPath(module + "pkg/service")
	grpcPackage    = protogen.GoImportPath("google.golang.org/grpc")
	contextPackage = protogen.GoImportPath("context")
)

// apiPrinter prints the Go code for one client-facing service. The code refers to the output of protoc-gen-go-grpc.
type apiPrinter struct {
	goPrinter
	*apiModel
	file *protogen.File
	// server is the name of the type that implements the gRPC server interface.
	server string
}

func writeAPI(g *protogen.GeneratedFile, file *protogen.File, api *apiModel) {
	p := &apiPrinter{
		goPrinter: goPrinter{GeneratedFile: g, imported: map[string]bool{}},
		apiModel:  api, file: file, server: initial(api.service.GoName) + api.service.GoName[1:] + "Edge",
	}
	for _, r := range api.rpcs {
		if !r.generated() {
			continue // qualifying a name imports its package, and only generated bodies need this
		}
		p.importMessages(r.Input, r.Output)
		if r.direct != nil && r.direct.command != nil {
			p.importMessages(r.direct.concern.message)
			if r.direct.body == nil {
				p.importMessages(r.direct.command.method.Input)
			}
		}
	}
	for _, r := range api.rpcs {
		if r.function != nil {
			p.functionStep(r)
		}
	}
	p.apiHandler()
	p.apiConstructor()
	p.doc(p.server+" implements "+api.service.GoName+"Server.", "")
	p.P("type ", p.server, " struct {")
	p.P("Unimplemented", api.service.GoName, "Server")
	p.P("handler ", api.service.GoName, "Handler")
	p.P("runner ", txnPackage.Ident("Runner"))
	p.P("}")
	for _, r := range api.rpcs {
		if !r.internal {
			p.edgeMethod(r)
		}
		if r.hasEdgeStep() {
			p.edgeStep(r)
		}
	}
	p.generatedMethods()
}

// declaration returns a txn.Function literal with the fields that txn.Invoke uses.
func (p *apiPrinter) declaration(r *rpcModel) string {
	text := p.QualifiedGoIdent(txnPackage.Ident("Function")) + "{Name: " + strconv.Quote(string(r.Desc.FullName()))
	if r.function.GetSaga() {
		text += ", Saga: true"
	}
	if r.function.GetReadOnly() {
		text += ", ReadOnly: true"
	}
	if r.isSystem() {
		text += ", System: true"
	}
	return text + "}"
}

// functionStep prints the step constructor of a function.
func (p *apiPrinter) functionStep(r *rpcModel) {
	name, in := p.service.GoName+r.GoName, p.local("in")
	p.doc(name+" returns a step that calls the function "+r.GoName+".", r.Comments.Leading)
	p.P("func ", name, "(", in, " *", r.Input.GoIdent, ") ", txnPackage.Ident("TypedStep"), "[*", r.Output.GoIdent, "] {")
	p.P("return ", txnPackage.Ident("Invoke"), "[*", r.Output.GoIdent, "](", p.declaration(r), ", ", in, ")", r.compensation, p.near(r, in))
	p.P("}")
}

// signature returns the parameters and results of an rpc's gRPC method, with extra inserted before the request. It
// also returns the arguments with which that method calls the handler.
func (p *apiPrinter) signature(r *rpcModel, extra string) (signature, arguments string) {
	request, response := p.QualifiedGoIdent(r.Input.GoIdent), p.QualifiedGoIdent(r.Output.GoIdent)
	ctx, in, runner := p.local("ctx"), p.local("in"), p.local("s")+".runner"
	stream := func(kind string) string { return p.QualifiedGoIdent(grpcPackage.Ident(kind + "StreamingServer")) }
	switch client, server := r.Desc.IsStreamingClient(), r.Desc.IsStreamingServer(); {
	case client && server:
		return fmt.Sprintf("(%sstream %s[%s, %s]) error", extra, stream("Bidi"), request, response), runner + ", stream"
	case client:
		return fmt.Sprintf("(%sstream %s[%s, %s]) error", extra, stream("Client"), request, response), runner + ", stream"
	case server:
		return fmt.Sprintf("(%s%s *%s, stream %s[%s]) error", extra, in, request, stream("Server"), response),
			runner + ", " + in + ", stream"
	}
	return fmt.Sprintf("(%s %s, %s%s *%s) (*%s, error)",
			ctx, p.QualifiedGoIdent(contextPackage.Ident("Context")), extra, in, request, response),
		ctx + ", " + runner + ", " + in
}

// handled returns the rpcs that the handler implements.
func (p *apiPrinter) handled() []*rpcModel {
	return slices.DeleteFunc(slices.Clone(p.rpcs), func(r *rpcModel) bool { return r.direct != nil || r.internal && r.function == nil })
}

// apiHandler prints the interface that the user implements.
func (p *apiPrinter) apiHandler() {
	s := p.service.GoName
	if len(p.handled()) == 0 {
		p.doc(s+"Handler may be any value or nil, because every method of "+s+" is generated.", "")
	} else {
		p.doc(s+"Handler implements "+s+". Its methods are called concurrently. A method that takes", "")
		p.P("// a txn.Tx or a txn.Saga runs in a processor and must be deterministic. Any other method runs in an edge.")
	}
	p.P("type ", s, "Handler interface {")
	for _, r := range p.handled() {
		if r.Comments.Leading != "" {
			p.P(strings.TrimSuffix(r.Comments.Leading.String(), "\n"))
		}
		switch {
		case r.function.GetSaga():
			p.P(r.GoName, "(saga ", txnPackage.Ident("Saga"), ", in *", r.Input.GoIdent, ") (*", r.Output.GoIdent, ", error)")
		case r.function != nil:
			p.P(r.GoName, "(tx ", txnPackage.Ident("Tx"), ", in *", r.Input.GoIdent, ") (*", r.Output.GoIdent, ", error)")
		default:
			signature, _ := p.signature(r, "runner "+p.QualifiedGoIdent(txnPackage.Ident("Runner"))+", ")
			p.P(r.GoName, signature)
		}
	}
	p.P("}")
}

// apiConstructor prints the function that builds a service.Definition from a handler.
func (p *apiPrinter) apiConstructor() {
	s, h, d := p.service.GoName, p.local("h"), p.local("d")
	if p.hasOpenAPI() {
		p.Import("embed")
		p.doc(s+"OpenAPI describes the HTTP mapping of "+s+".", "")
		p.P("//")
		p.P("//go:embed ", strconv.Quote(path.Base(p.file.GeneratedFilenamePrefix)+".openapi.json"))
		p.P("var ", s, "OpenAPI []byte")
	}
	p.doc("New"+s+" returns the definition of "+s+", for Application.Services.", "")
	if len(p.handled()) > 0 {
		p.P("// It panics if h is nil.")
	}
	p.P("func New", s, "(", h, " ", s, "Handler) ", servicePackage.Ident("Definition"), " {")
	if len(p.handled()) > 0 {
		p.P("if ", h, " == nil {")
		p.P("panic(", strconv.Quote("New"+s+": the handler is nil"), ")")
		p.P("}")
	}
	p.P(d, " := ", servicePackage.Ident("Definition"), "{")
	p.P("Register: func(r ", grpcPackage.Ident("ServiceRegistrar"), ", runner ", txnPackage.Ident("Runner"), ") {")
	p.P("Register", s, "Server(r, &", p.server, "{handler: ", h, ", runner: runner})")
	p.P("},")
	p.P("Descriptor: ", p.file.GoDescriptorIdent, ".Services().ByName(", strconv.Quote(string(p.service.Desc.Name())), "),")
	if p.hasOpenAPI() {
		p.P("OpenAPI: ", s, "OpenAPI,")
	}
	p.P("}")
	functions := slices.DeleteFunc(slices.Clone(p.rpcs), func(r *rpcModel) bool { return !r.runsFunction() })
	if len(functions) > 0 {
		p.P(d, ".Functions = []", txnPackage.Ident("Function"), "{")
		for _, r := range functions {
			p.definedFunction(h, r)
		}
		p.P("}")
	}
	for i, r := range functions {
		if r.function.GetReadOnly() {
			p.P(d, ".Functions[", i, "].ReadOnly = true // ", r.GoName)
		}
		if r.isSystem() {
			p.P(d, ".Functions[", i, "].System = true // ", r.GoName)
		}
		if v := r.function.GetVersion(); v > 0 {
			p.P(d, ".Functions[", i, "].Version = ", v, " // ", r.GoName)
		}
	}
	p.P("return ", d)
	p.P("}")
}

func (p *apiPrinter) definedFunction(h string, r *rpcModel) {
	name, tx, in := strconv.Quote(string(r.Desc.FullName())), p.local("tx"), p.local("in")
	switch {
	case r.function.GetSaga():
		p.P(txnPackage.Ident("NewSaga"), "(", name, ", ", h, ".", r.GoName, "),")
	case r.function != nil:
		p.P(txnPackage.Ident("NewFunction"), "(", name, ", ", h, ".", r.GoName, "),")
	default: // a create method is a function, because only a function can generate a key
		p.P(txnPackage.Ident("NewFunction"), "(", name, ", func(", tx, " ", txnPackage.Ident("Tx"), ", ", in, " *",
			r.Input.GoIdent, ") (*", r.Output.GoIdent, ", error) {")
		with, arguments := "WithKey", strconv.Quote(string(r.direct.concern.key.Desc.Name()))
		if part := r.direct.concern.ownPartitionKey(); part > 0 {
			with, arguments = "WithKeyPart", arguments+", "+strconv.Itoa(2-part) // the index of the other one of two parts
		}
		p.P("return ", txnPackage.Ident("Call"), "(", tx, ", ", r.direct.step("Create"), "(", servicePackage.Ident(with), "(", tx, ", ",
			r.direct.bodyOf(in), ", ", arguments, ")).AsCaller()).Get()")
		p.P("}),")
	}
}

// edgeMethod prints the gRPC method of an rpc.
func (p *apiPrinter) edgeMethod(r *rpcModel) {
	s := p.local("s")
	signature, arguments := p.signature(r, "")
	p.P()
	p.P("func (", s, " *", p.server, ") ", r.GoName, signature, " {")
	if !r.generated() {
		p.P("return ", s, ".handler.", r.GoName, "(", arguments, ")")
		p.P("}")
		return
	}
	p.P("return ", implPackage.Ident("Run"), "(", p.local("ctx"), ", ", s, ".runner, ", s, ".step", r.GoName, ", ", p.local("in"), ")")
	p.P("}")
}

// hasEdgeStep reports whether the edge runs r as one transaction. It does that for the schedule of a system function, whose
// gRPC method stays unimplemented.
func (r *rpcModel) hasEdgeStep() bool { return r.generated() && (!r.internal || r.isSystem()) }

// edgeStep prints the method that returns the step for a request.
func (p *apiPrinter) edgeStep(r *rpcModel) {
	in := p.local("in")
	p.P()
	p.P("func (*", p.server, ") step", r.GoName, "(", in, " *", r.Input.GoIdent, ") (", p.local("none"), " ",
		txnPackage.Ident("TypedStep"), "[*", r.Output.GoIdent, "], _ error) {")
	switch {
	case r.function != nil:
		p.do(p.service.GoName, r.GoName, "(", in, ")")
	case r.direct.generatesKey():
		p.do(txnPackage.Ident("Invoke"), "[*", r.Output.GoIdent, "](", p.declaration(r), ", ", in, ")")
	default:
		p.directBody(r.direct)
	}
	p.P("}")
}

// generated reports whether the gRPC method of r is a single transaction, and needs no handler in the edge.
func (r *rpcModel) generated() bool { return r.function != nil || r.direct != nil }

// runsFunction reports whether r is a function, or a create method that needs one to generate its key.
func (r *rpcModel) runsFunction() bool {
	return r.function != nil || r.direct != nil && r.direct.generatesKey()
}

// generatedMethods prints the implementation of rkcyimpl.Service.
func (p *apiPrinter) generatedMethods() {
	s, method := p.local("s"), implPackage.Ident("Method")
	p.doc("RkcyMethods implements rkcyimpl.Service.", "")
	p.P("func (", s, " *", p.server, ") RkcyMethods() (", txnPackage.Ident("Runner"), ", map[string]", method, ") {")
	p.P("return ", s, ".runner, map[string]", method, "{")
	for _, r := range p.rpcs {
		if r.hasEdgeStep() {
			// The edge can pass on the request's bytes, unless the step needs a key or a partition key from them.
			verbatim := r.runsFunction() && r.partitionKey == nil
			p.P(strconv.Quote(string(r.Desc.Name())), ": ", implPackage.Ident("NewMethod"),
				"(", s, ".step", r.GoName, ", ", verbatim, "),")
		}
	}
	p.P("}")
	p.P("}")
}

// do prints the statement that returns a step.
func (p *apiPrinter) do(step ...any) { p.P(slices.Concat([]any{"return "}, step, []any{", nil"})...) }

// directBody prints the statements that build the step of an edge method that runs a single command. The
// request has its key as a string, which the step constructors do not take if the Concern has a key type.
func (p *apiPrinter) directBody(d *directModel) {
	in, keyName := p.local("in"), string(d.concern.key.Desc.Name())
	body := d.bodyOf(in)
	field, key := keyName, body+"."+getter(d.concern.key)+"()"
	if d.key != nil {
		key = in + "." + getter(d.key) + "()"
	} else if d.body != nil {
		field = string(d.body.Desc.Name()) + "." + keyName
	}
	p.P("if err := ", servicePackage.Ident("Require"), "(", strconv.Quote(field), ", ", key, "); err != nil {")
	p.P("return ", p.local("none"), ", err")
	p.P("}")
	switch d.crud {
	case rkcyv1.Crud_CREATE:
		p.do(d.step("Create"), "(", body, ").AsCaller()")
	case rkcyv1.Crud_READ:
		p.do(p.builtinStep(d.concern, "Read", key, "").typed(), ".AsCaller()")
	case rkcyv1.Crud_DELETE:
		p.do(p.builtinStep(d.concern, "Delete", key, "").typed(), ".AsCaller()")
	case rkcyv1.Crud_UPDATE:
		paths, err := p.local("paths"), p.local("err")
		p.P(paths, ", ", err, " := ", servicePackage.Ident("UpdatePaths"), "(", body, ", ", strconv.Quote(keyName), ", ", in,
			".", getter(d.mask), "())")
		p.P("if ", err, " != nil {")
		p.P("return ", p.local("none"), ", ", err)
		p.P("}")
		p.do(d.step("Update"), "(", body, ", ", paths, "...).AsCaller()")
	default:
		if d.body == nil {
			body = p.QualifiedGoIdent(implPackage.Ident("Payload")) + "(new(" +
				p.QualifiedGoIdent(d.command.method.Input.GoIdent) + "), " + in + ")"
		}
		p.do(p.commandStep(d.concern, *d.command, key, body).typed(), ".AsCaller()")
	}
}

// step returns the name of the step constructor for one of the Concern's commands.
func (d *directModel) step(command string) protogen.GoIdent {
	message := d.concern.message.GoIdent
	return message.GoImportPath.Ident(message.GoName + command)
}

// bodyOf returns the expression for the instance or the payload in the given request.
func (d *directModel) bodyOf(request string) string {
	if d.body == nil {
		return request
	}
	return request + "." + getter(d.body) + "()"
}

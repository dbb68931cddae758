package codegen

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directModel is an rpc that runs one command on one instance, and therefore needs no Go code.
type directModel struct {
	concern *concernModel
	// crud is the built-in command. It is unspecified if command is set.
	crud rkcyv1.Crud
	// command is the user-defined command to which the rpc forwards.
	command *commandModel
	// key is the request's field that holds the key. It is nil for create and update.
	key *protogen.Field
	// body is the request's field that holds the instance or the payload. If it is nil, the request
	// itself is the instance, or its fields are copied to the payload.
	body *protogen.Field
	// mask is the update_mask field of an update request.
	mask *protogen.Field
}

func (d *directModel) readOnly() bool {
	return d.crud == rkcyv1.Crud_READ || d.command != nil && d.command.readOnly
}

// generatesKey reports whether a create method fills in a missing key. A new key is a UUID, which fits only a
// single text or uuid column. The key may also have a partition key, which the request must contain.
func (d *directModel) generatesKey() bool {
	keys := d.concern.keyColumns()
	if len(keys) > 1 {
		keys = slices.DeleteFunc(keys, func(c columnModel) bool { return c.name() == d.concern.partitionColumn })
	}
	return d.crud == rkcyv1.Crud_CREATE && len(keys) == 1 && (keys[0].typ() == "text" || keys[0].typ() == "uuid")
}

// direct returns the model of an rpc with the crud or the forward option, or nil after an error.
func (c *collector) direct(m *protogen.Method) *directModel {
	if proto.HasExtension(m.Desc.Options(), rkcyv1.E_Forward) {
		return c.forward(m, proto.GetExtension(m.Desc.Options(), rkcyv1.E_Forward).(string))
	}
	d := &directModel{
		crud: proto.GetExtension(m.Desc.Options(), rkcyv1.E_Crud).(rkcyv1.Crud), concern: c.messages[m.Output.Desc.FullName()],
	}
	if d.concern == nil {
		c.errorf(m.Desc, "an rpc with option (rkcy.v1.crud) must return a Concern message, and %s is not one", typeName(m.Output))
		return nil
	}
	if d.concern.insertOnly && d.crud != rkcyv1.Crud_CREATE {
		c.errorf(m.Desc, "%s is insert-only, so option (rkcy.v1.crud) must be CREATE", typeName(m.Output))
		return nil
	}
	fields, instance := m.Input.Fields, string(m.Output.Desc.Name())
	var ok bool
	var want string
	switch d.crud {
	case rkcyv1.Crud_CREATE:
		if m.Input != m.Output {
			d.body = fieldOfType(m.Input, m.Output.Desc.FullName())
		}
		ok, want = m.Input == m.Output || d.body != nil && len(fields) == 1, "be "+instance+", or have one field, of type "+instance
	case rkcyv1.Crud_READ, rkcyv1.Crud_DELETE:
		d.key = keyField(m.Input, d.concern)
		ok = d.key != nil && (len(fields) == 1 || m.Input == m.Output)
		want = "be " + instance + ", or have one field, \"string " + string(d.concern.key.Desc.Name()) + "\""
	case rkcyv1.Crud_UPDATE:
		d.body, d.mask = fieldOfType(m.Input, m.Output.Desc.FullName()), fieldOfType(m.Input, "google.protobuf.FieldMask")
		ok = d.body != nil && d.mask != nil && d.mask.Desc.Name() == "update_mask" && len(fields) == 2
		want = "have two fields: one of type " + instance + ", and \"google.protobuf.FieldMask update_mask\""
	default:
		c.errorf(m.Desc, "option (rkcy.v1.crud) is %v; use CREATE, READ, UPDATE or DELETE", d.crud)
		return nil
	}
	if !ok {
		c.errorf(m.Desc, "the request %s of a %v method must %s; change it, or use option (rkcy.v1.function)",
			m.Input.Desc.Name(), d.crud, want)
		return nil
	}
	return d
}

// forward returns the model of an rpc that forwards to target, which has the form Concern.Command.
func (c *collector) forward(m *protogen.Method, target string) *directModel {
	d := &directModel{}
	dot := strings.LastIndexByte(target, '.')
	if dot > 0 {
		d.concern = c.messages[m.Desc.ParentFile().Package()+"."+protoreflect.FullName(target[:dot])]
		if d.concern == nil { // it is not relative to this package, so it may be a full name
			d.concern = c.messages[protoreflect.FullName(target[:dot])]
		}
	}
	if d.concern == nil {
		c.errorf(m.Desc,
			"option (rkcy.v1.forward) is %q, but must name a Concern message and its command, as in \"Account.Deposit\"", target)
		return nil
	}
	var names []string
	for i, cmd := range d.concern.commands {
		names = append(names, string(cmd.method.Desc.Name()))
		if names[i] == target[dot+1:] {
			d.command = &d.concern.commands[i]
		}
	}
	d.key = keyField(m.Input, d.concern)
	switch {
	case d.command == nil:
		c.errorf(m.Desc, "%q is not a command of %s; available commands: %s", target[dot+1:], target[:dot], strings.Join(names, ", "))
	case d.command.outside != nil:
		c.errorf(m.Desc, "%s makes external calls, so only a saga can call it; use option (rkcy.v1.function).saga", target)
	case d.command.method.Output != m.Output:
		c.errorf(m.Desc, "the rpc must return the result of %s, which is a %s", target, typeName(d.command.method.Output))
	case d.key == nil:
		c.errorf(m.Desc, "the request %s needs the field \"string %s\" for the key", m.Input.Desc.Name(), d.concern.key.Desc.Name())
	default:
		c.payload(m, d)
		return d
	}
	return nil
}

// payload checks that every field of a forwarded request, other than the key, reaches the command.
func (c *collector) payload(m *protogen.Method, d *directModel) {
	payload := d.command.method.Input.Desc
	if len(m.Input.Fields) == 2 { // the request may hold just the key and the whole payload
		d.body = fieldOfType(m.Input, payload.FullName())
		if d.body != nil {
			return
		}
	}
	for _, f := range m.Input.Fields {
		switch to := payload.Fields().ByName(f.Desc.Name()); {
		case to == nil && f == d.key: // the key selects the instance, so the payload need not repeat it
		case to == nil || !sameType(to, f.Desc):
			c.errorf(m.Desc, "the command's payload %s has no field with the name and type of %s.%s; "+
				"change the request, or use option (rkcy.v1.function)",
				payload.Name(), m.Input.Desc.Name(), f.Desc.Name())
		}
	}
}

func sameType(a, b protoreflect.FieldDescriptor) bool {
	if a.IsMap() && b.IsMap() {
		return sameType(a.MapKey(), b.MapKey()) && sameType(a.MapValue(), b.MapValue())
	}
	return a.Kind() == b.Kind() && a.IsList() == b.IsList() && a.Message() == b.Message() && a.Enum() == b.Enum()
}

// fieldOfType returns the first singular field of m with the given message type, or nil.
func fieldOfType(m *protogen.Message, name protoreflect.FullName) *protogen.Field {
	for _, f := range m.Fields {
		if f.Message != nil && f.Message.Desc.FullName() == name && !f.Desc.IsList() {
			return f
		}
	}
	return nil
}

// keyField returns the string field of m that has the name of the Concern's key, or nil.
func keyField(m *protogen.Message, concern *concernModel) *protogen.Field {
	for _, f := range m.Fields {
		if f.Desc.Name() == concern.key.Desc.Name() && f.Desc.Kind() == protoreflect.StringKind && !f.Desc.IsList() {
			return f
		}
	}
	return nil
}

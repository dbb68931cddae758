package codegen

import (
	"errors"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// visibility validates the visibility rule of a Concern.
func (c *collector) visibility(concern *concernModel) {
	const option = "option (rkcy.v1.concern)."
	d := concern.message.Desc
	rule, err := access.Parse(d, concernOptions(concern.message).GetVisibility())
	memberships, membershipErr := access.ParseMemberships(d)
	if err = errors.Join(membershipErr, err); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			c.errorf(d, option+"%s", line)
		}
		return
	}
	concern.visibility = rule
	concern.memberships = memberships
	c.functionAccess(concern)
	if memberships != nil && (concern.config || concern.insertOnly) {
		c.errorf(d, option+"membership needs instances that transactions can read; remove config and insert_only")
	}
	if rule.Custom && concern.config {
		c.errorf(d, option+"visibility.custom needs a handler, which a config Concern does not have; use public, owner or tenant")
	}
	for _, f := range concern.message.Fields {
		isRole := memberships != nil && f.Desc == memberships.Role
		if (isRole || f.Desc == rule.TenantColumn.Field || slices.Contains(rule.Owner, f.Desc)) && fieldOptions(f).GetTransient() {
			c.errorf(f.Desc, "the visibility rule depends on the field, so it must be stored; remove the \"transient\" option")
		}
	}
}

// requireRole prints the method with which a function checks its caller's membership. c names the receiver.
func (p *goPrinter) requireRole(c string) {
	role := "string"
	if f := p.concernModel.message.Fields[p.memberships.Role.Index()]; f.Enum != nil {
		role = p.QualifiedGoIdent(f.Enum.GoIdent)
	}
	tenant, roles := p.local("tenant"), p.local("roles")
	var key [2]string
	key[p.memberships.Tenant.Part], key[p.memberships.User.Part] = tenant, `""` // the Tx fills in the user
	p.doc("RequireRole returns an error with errcode.PermissionDenied if the caller is an end user who is not a member", "")
	p.P("// of the tenant or, if roles are given, has none of them. It sees the membership as it was before the")
	p.P("// transaction. The function must return any error.")
	p.P("func (", c, " ", p.typ, "Calls) RequireRole(", tenant, " string, ", roles, " ...", role, ") error {")
	p.P("return ", implPackage.Ident("RequireRole"), "(", c, ".tx, ", p.typ, "Concern, ",
		txnPackage.Ident("JoinKey"), "(", key[0], ", ", key[1], "), ", roles, ")")
	p.P("}")
}

// endUserMethod checks that the Concern's rule gives a meaning to a crud or forward method for end users.
func (c *collector) endUserMethod(m *protogen.Method, d *directModel, anonymous bool) {
	rule, name := d.concern.visibility, d.concern.message.Desc.Name()
	assigns := d.crud == rkcyv1.Crud_CREATE || d.crud == rkcyv1.Crud_UPDATE
	switch {
	case rule == nil: // already reported
	case anonymous && !d.readOnly():
		c.errorf(m.Desc, "the rpc writes, but anonymous users own no %s, so their calls would fail; "+
			"use option (rkcy.v1.function), or replace \"anonymous\" with \"end_users\"", name)
	case anonymous && !rule.Anonymous:
		c.errorf(m.Desc, "the rpc is for anonymous users, but they see no %s, so their calls would fail; "+
			"set public and anonymous in its visibility rule, or replace \"anonymous\" with \"end_users\"", name)
	case !rule.Declared():
		c.errorf(m.Desc, "the rpc is for end users, but %s has no visibility rule, so every call would fail; "+
			"add one, as in option (rkcy.v1.concern).visibility = {owner: \"owner\"}, or remove \"end_users\"", name)
	case !d.readOnly() && !rule.HasWriters():
		c.errorf(m.Desc, "the rpc writes and is for end users, but the visibility rule of %s lets them only read; "+
			"add an owner to the rule, use option (rkcy.v1.function), or remove \"end_users\"", name)
	case assigns && len(concernOptions(d.concern.message).GetVisibility().GetWritable()) == 0:
		c.errorf(m.Desc, "the rpc would let end users set every field of a %s; "+
			"list the fields that they may set in visibility.writable, or use writable: \"*\" to allow all", name)
	case assigns:
		c.writableReferences(m, d.concern.message)
	}
}

// writableReferences checks that end users can see the parents to which a crud method lets them refer.
func (c *collector) writableReferences(m *protogen.Method, child *protogen.Message) {
	writable := concernOptions(child).GetVisibility().GetWritable()
	for _, f := range child.Fields {
		parent := child.Desc.ParentFile().Messages().ByName(protoreflect.Name(fieldOptions(f).GetRefersTo()))
		if parent == nil || !slices.Contains(writable, string(f.Desc.Name())) && !slices.Contains(writable, txn.AllFields) {
			continue
		}
		options, _ := proto.GetExtension(parent.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
		if options != nil && options.GetVisibility() == nil {
			c.errorf(m.Desc, "the rpc lets end users set %s, but they see no %s, so they could refer to none; "+
				"give that Concern a visibility rule, or leave the field out of visibility.writable", f.Desc.Name(), parent.Name())
		}
	}
}

// endUserResponse checks that end users can see the response of a function or a handwritten method. An instance in a
// field of the response is not checked, because it may be meant for staff alone.
func (c *collector) endUserResponse(m *protogen.Method) {
	edge, _ := proto.GetExtension(m.Desc.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	options := concernOptions(m.Output)
	switch {
	case !access.OpenToEndUsers(edge), edge.GetInternal(), options == nil:
	case edge.GetAnonymous() && !options.GetVisibility().GetAnonymous():
		c.errorf(m.Desc, "the rpc is for anonymous users, but they see no %s, so their responses would be hidden; "+
			"set public and anonymous in its visibility rule, or return another message", m.Output.Desc.Name())
	case options.GetVisibility() == nil:
		c.errorf(m.Desc, "the rpc is for end users, but %s has no visibility rule, so every response would be hidden; "+
			"add one, as in option (rkcy.v1.concern).visibility = {owner: \"owner\"}, or return another message", m.Output.Desc.Name())
	}
}

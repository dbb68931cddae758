package codegen

import (
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file makes a program say whose rights its functions have. A wrong default could show only months later, when a timer
// is refused.

// admitsEndUsers reports whether a file of the program has a method for end users.
func admitsEndUsers(f *protogen.File) bool {
	for _, service := range f.Services {
		for _, m := range service.Methods {
			options, _ := proto.GetExtension(m.Desc.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
			if f.Generate && access.OpenToEndUsers(options) {
				return true
			}
		}
	}
	return false
}

// functionRights checks the option rights of a function.
func (c *collector) functionRights(r *rpcModel) {
	switch {
	case r.isSystem() && !r.internal:
		c.errorf(r.Desc, "a client must not call a function with the system's rights; "+
			"add option (rkcy.edge.v1.method).internal = true, or use Trusted on the calls that need it")
	case r.internal && c.hasEndUsers && r.function.GetRights() == rkcyv1.Rights_RIGHTS_UNSPECIFIED:
		c.errorf(r.Desc, "the function is internal, so say whose rights it has: set (rkcy.v1.function).rights to CALLER "+
			"for those of the user who has called it or set its timer, or to SYSTEM if it may change anybody's data")
	}
}

func (r *rpcModel) isSystem() bool { return r.function.GetRights() == rkcyv1.Rights_SYSTEM }

// functionAccess requires a decision for a Concern whose rule would let no function change an instance for an end user.
func (c *collector) functionAccess(concern *concernModel) {
	rule, d := concern.visibility, concern.message.Desc
	isDecided := concernOptions(concern.message).GetFunctions() != rkcyv1.FunctionAccess_FUNCTION_ACCESS_UNSPECIFIED
	switch {
	case isDecided && concern.config:
		c.errorf(d, "only handlers read a config Concern, and no rule applies to them; remove option (rkcy.v1.concern).functions")
	case !isDecided && !concern.config && c.hasEndUsers && len(rule.Owner) == 0 && rule.Tenant == nil:
		c.errorf(d, "its instances have neither an owner nor a tenant, so say what functions may do with them for an end user: "+
			"set option (rkcy.v1.concern).functions to BY_RULE for only what the visibility rule allows, "+
			"to READ_ALL if they may also read every instance, or to WRITE_ALL if they may read and change every instance")
	}
}

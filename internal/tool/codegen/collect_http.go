package codegen

import (
	"slices"

	"google.golang.org/protobuf/compiler/protogen"

	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
)

// httpResponse reports the mistakes in an rpc's statuses and headers, with which an edge would refuse to start.
func (c *collector) httpResponse(m *protogen.Method) {
	r, err := httprule.ResponseOf(m.Desc)
	if err != nil {
		c.errorf(m.Desc, "%v", err)
		return
	}
	lacksValue := slices.ContainsFunc(r.Headers, func(h httprule.Header) bool { return h.Value == "" })
	if set := implementations(m); len(set) > 0 && (lacksValue || len(r.Others) > 0) {
		c.errorf(m.Desc, "an rpc with the option %s cannot set a header or choose a status while it runs; "+
			"give each header a value and remove other_statuses, or write the method by hand", set[0])
	}
}

// camelCase reports a file that lacks the option camel_case, although another file of its package has it. A response
// would otherwise mix both styles.
func (c *collector) camelCase(f *protogen.File, all []*protogen.File) {
	if apijson.IsCamelCase(f.Desc) || len(f.Messages) == 0 {
		return
	}
	for _, other := range all {
		if other.Desc.Package() == f.Desc.Package() && apijson.IsCamelCase(other.Desc) {
			c.errorf(f.Messages[0].Desc, "%s has option (rkcy.edge.v1.file).camel_case = true, and all files of a package must agree; "+
				"add it to this file", other.Desc.Path())
			return
		}
	}
}

package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An edge cannot show a hidden response, and an empty one would pass for data. A function that is about to return one
// therefore fails while it can still abort.

// CheckingResponses returns the functions with a CheckResponse for each that needs it.
func (rs *Rules) CheckingResponses(functions []txn.Function) []txn.Function {
	functions = slices.Clone(functions)
	for i, f := range functions {
		if f.NewResult == nil || f.Saga || f.ReadOnly || !isForEndUsers(f.Name) {
			continue
		}
		if rule := rs.Message(f.NewResult().ProtoReflect().Descriptor().FullName()); rule != nil && !rule.ShowsEveryInstance(true) {
			functions[i].CheckResponse = rule.checkResponse
		}
	}
	return functions
}

// isForEndUsers reports whether a function is an rpc that end users may call.
func isForEndUsers(function string) bool {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(function))
	method, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return false
	}
	options, _ := proto.GetExtension(method.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	return OpenToEndUsers(options)
}

// checkResponse returns an error if the caller of tx will not see an instance once tx has committed.
func (r *Rule) checkResponse(tx txn.Tx, instance proto.Message) error {
	c := tx.Caller()
	if !instance.ProtoReflect().IsValid() || r.OwnershipSuffices(c.Name, instance) {
		return nil
	}
	if r.NeedsRole(c, instance) {
		c.Tenant = r.TenantOf(instance)
		membership, err := readTrusted(tx, r.Members.Concern, r.Members.Key(c.Tenant, c.Name)) // tx may have changed it
		if err != nil {
			return err
		}
		c.Role = r.Members.RoleIn(membership)
	}
	if r.Level(c, instance) > None || proto.Size(instance) == 0 {
		return nil
	}
	if r.key != nil && instance.ProtoReflect().Has(r.key) {
		// A delete must stay possible although it ends the caller's access.
		if stored, err := readTrusted(tx, r.concern, instance.ProtoReflect().Get(r.key).String()); stored == nil {
			return err
		}
	}
	name := instance.ProtoReflect().Descriptor().Name()
	return txn.Errorf(errcode.PermissionDenied, "the caller may not see the %s that the function would return%s", name,
		staffnote.ForDevelopers("return a message of your own, or let the visibility rule of %s show the instance", name))
}

// readTrusted returns an instance as tx has left it, or nil if there is none. The key may be empty.
func readTrusted(tx txn.Tx, concern, key string) (*rkcyv1.Instance, error) {
	if key == "" {
		return nil, nil
	}
	value, found, err := txn.Found(tx.Call(txn.Step{
		Concern: concern, Key: key, Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{}, Trusted: true,
	}).Get())
	if !found {
		return nil, err
	}
	return &rkcyv1.Instance{Value: value, Version: 1}, nil
}

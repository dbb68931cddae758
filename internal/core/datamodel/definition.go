package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// WithReferrers returns a copy of d whose ReferencedBy and Memberships follow from all Concerns of the application.
func WithReferrers(d rkcyimpl.Concern, all []rkcyimpl.Concern) rkcyimpl.Concern {
	d.Memberships = access.FindMemberships(all)
	d.ReferencedBy = nil
	for _, child := range all {
		for _, r := range child.References {
			if r.Concern == d.Name && r.Index != "" {
				d.ReferencedBy = append(d.ReferencedBy, r.Index)
			}
		}
	}
	return d
}

// UniqueConcern returns the index Concern of a unique field. Only the platform runs commands on it.
func UniqueConcern(u rkcyimpl.Unique) rkcyimpl.Concern {
	d := rkcyimpl.Concern{
		Name:         u.Index,
		PartitionKey: u.PartitionKey,
		New:          func() proto.Message { return &rkcyv1.UniqueEntry{} },
		KeyOf:        func(m proto.Message) string { return m.(*rkcyv1.UniqueEntry).GetValue() },
	}
	d.Taken = func(ctx concern.Context) error {
		return txn.Errorf(errcode.AlreadyExists, "%s %q is taken", u.Field, ctx.Key()).
			With(errdetail.Constraint, u.Index).With(errdetail.Field, u.Field)
	}
	return d
}

// IndexConcern returns the index Concern of a secondary index, given the indexed Concern.
func IndexConcern(x rkcyimpl.Index, indexed rkcyimpl.Concern) rkcyimpl.Concern {
	d := rkcyimpl.Concern{
		Name:         x.Name,
		PartitionKey: x.PartitionKey,
		New:          func() proto.Message { return &rkcyv1.IndexPage{} },
		KeyOf:        func(m proto.Message) string { return m.(*rkcyv1.IndexPage).GetValue() },
	}
	d.IndexOf = &indexed
	return d
}

// IndexPosition returns the value and the sort key under which an index lists an instance. The value is empty if the
// instance is nil or is not listed.
func IndexPosition(x *rkcyimpl.Index, instance proto.Message) (value string, order []byte) {
	if instance == nil {
		return "", nil
	}
	if value = x.Value(instance); value != "" && x.Order != nil {
		order = x.Order(instance)
	}
	return value, order
}

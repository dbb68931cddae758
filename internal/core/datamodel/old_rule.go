package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Transactions and timers that release 0.2.0 has stored finish under the rule that they had. They lack
// Transaction.restricted, so they may read everything, and change whatever belongs to nobody.

// wasUnprotected reports whether v has the old rule, under which no instance of a Concern can belong to anyone.
func wasUnprotected(v *rkcyv1.Visit, rule *access.Rule) bool {
	return !v.GetTxn().GetRestricted() && !rule.Protects()
}

// wasUnclaimed reports whether v has the old rule, and an instance belongs to nobody.
func (s *Concern) wasUnclaimed(v *rkcyv1.Visit, instance proto.Message) bool {
	return !v.GetTxn().GetRestricted() && !s.rule.IsClaimed(instance)
}

// wasCheckedFromAfar reports whether v is a best-effort call under the old rule. If it lacks a role, an added step has checked
// that, too late for the call to keep it.
func wasCheckedFromAfar(v *rkcyv1.Visit) bool { return !v.GetTxn().GetRestricted() && isDelivery(v) }

package datamodel

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// If a visibility rule follows memberships, a call that depends on the rule first needs the caller's role. An added step
// reads it, and so locks the membership until the transaction ends. See docs/design/members.md#in-a-transaction.

// readRole returns the implementation of txnctx.CommandRole. It ignores the transaction's own changes, because when an added
// step runs depends on where the instances are, and the result must not.
func (s *Concern) readRole(members *access.Memberships) func(*modelapi.Call, *modelapi.Effect) error {
	return func(call *modelapi.Call, out *modelapi.Effect) error {
		key, sharer := call.Step.GetKey(), txnstate.SharerOf(call.Step)
		tenant, user := members.Tenant.In(key), cmp.Or(sharer, call.Visit.GetTxn().GetCallerName())
		out.Result = []byte{}
		// RequireRole joins any two strings. A row with an empty user must not make all anonymous users members.
		if key != members.Key(tenant, user) {
			return nil
		}
		out.Result = txnctx.RoleResult(members.RoleIn(call.Instance.Committed), txnstate.KeptRole(call.Visit, key))
		if sharer == "" {
			out.Steps = s.readsOfSharers(call.Visit, members, key)
		}
		return nil
	}
}

// maxSharerReads is the number of roles after which a run reads those of its sharers in no further tenant. They then cannot
// have its result.
const maxSharerReads = 1024

// readsOfSharers returns the steps that read the roles of v's sharers in the tenant of the caller's membership, which has the
// given key. They belong to the same transaction, so nobody gets data from before it has joined, or after it has left.
func (s *Concern) readsOfSharers(v *rkcyv1.Visit, members *access.Memberships, key string) (steps []*rkcyv1.Step) {
	if len(v.GetTxn().GetSharers()) == 0 {
		return nil
	}
	count := 0
	for _, earlier := range v.GetSteps() {
		if earlier.GetCommand() != txnctx.CommandRole {
			continue
		}
		count++
		isRepeated := earlier.GetKey() == key && earlier.GetResult() != nil
		if isRepeated || count > maxSharerReads {
			return nil
		}
	}
	for _, name := range v.GetTxn().GetSharers() {
		// A name that does not fit the key's column would fail the step, and with it the run.
		if theirs := members.Key(members.Tenant.In(key), name); theirs != "" && theirs != key && s.rule.CheckKey(theirs) == nil {
			steps = append(steps, &rkcyv1.Step{
				Concern: members.Concern, Key: theirs, Command: txnctx.CommandRole, Access: rkcyv1.Access_ACCESS_READ,
				Payload: []byte(name), Owner: txnstate.OwnerOf(members.Concern, key),
			})
		}
	}
	return steps
}

// checkRole returns an error if a call would give a member a role that the enum lacks. That role grants nothing now, but
// a later release could define its number.
func (s *Concern) checkRole(call *modelapi.Call, after proto.Message) error {
	// A compensation or a repair must be able to write back what a newer program has stored.
	if s.members == nil || txnstate.Undoing(call.Visit) || isRepair(call.Visit, call.Step) {
		return nil
	}
	role := s.members.UndefinedRole(after)
	if role == 0 {
		return nil
	}
	key := call.Step.GetKey()
	if before, _ := s.decode(call.Instance.Committed, key); s.members.UndefinedRole(before) == role {
		return nil // a newer program has set it, and this call changes another field
	}
	return txn.Errorf(errcode.InvalidArgument, "%s %q cannot have the role %d, which is not a value of the enum %s%s",
		s.Definition.Name, key, role, s.members.Role.Enum().FullName(), staffnote.New("if a newer release defines it, run that release"))
}

// followsMembers reports whether what the caller of v sees of the Concern depends on its memberships.
func (s *Concern) followsMembers(v *rkcyv1.Visit) bool {
	return txnstate.HasUserRights(v.GetTxn()) && cmp.Or(s.indexedRule, s.rule).Members != nil
}

// tenantOf returns the tenant whose data a step uses, or "". instance is nil if it does not exist.
func (s *Concern) tenantOf(step *rkcyv1.Step, instance proto.Message) string {
	switch {
	case s.Definition.IndexOf != nil:
		return s.indexedRule.TenantOfList(s.listInputs(step))
	case s.rule.TenantIsInKey():
		return s.rule.TenantColumn.In(step.GetKey())
	case step.GetCommand() == txn.CommandCreate:
		instance = s.rule.Decode(step.GetPayload())
	}
	return s.rule.TenantOf(instance)
}

// callerAt returns the caller of v as the rule must see it for a step on an instance, which may be nil. If its role is not
// known yet, the caller has none, and needs is the step that reads it.
func (s *Concern) callerAt(v *rkcyv1.Visit, step *rkcyv1.Step, instance proto.Message) (c txn.Caller, needs *rkcyv1.Step) {
	c = txnstate.CallerOf(v.GetTxn())
	// Every decision of a rule in a transaction starts here, so no shared run can depend on one unnoticed. A role leaves its own
	// trace, as a step.
	if rule := cmp.Or(s.indexedRule, s.rule); c.EndUser && !rule.ShowsAllUsersTheSame() && !rule.DependsOnlyOnRole() {
		txnstate.TrackerOf(v).UsedCaller()
	}
	if !s.followsMembers(v) {
		return c, nil
	}
	// Under a rule whose members are only readers, owners need no role, and neither does a new instance.
	if s.indexedRule == nil && (!s.rule.NeedsRole(c, instance) || s.rule.Tenant == nil && step.GetCommand() == txn.CommandCreate) {
		return c, nil
	}
	c.Tenant = s.tenantOf(step, instance)
	members := cmp.Or(s.indexedRule, s.rule).Members
	key := members.Key(c.Tenant, c.Name)
	if key == "" {
		if c.Tenant != "" && c.Name != "" { // the name is too long for this tenant, but that of another caller may fit
			txnstate.TrackerOf(v).UsedCaller()
		}
		return c, nil
	}
	i := slices.IndexFunc(v.GetSteps(), func(s *rkcyv1.Step) bool { return s.GetCommand() == txnctx.CommandRole && s.GetKey() == key })
	if i < 0 {
		return c, &rkcyv1.Step{
			Concern: members.Concern, Key: key, Command: txnctx.CommandRole, Access: rkcyv1.Access_ACCESS_READ,
			Owner: txnstate.OwnerOf(s.Definition.Name, step.GetKey()),
		}
	}
	if v.GetSteps()[i].GetResult() == nil {
		return c, v.GetSteps()[i]
	}
	c.Role, _ = txnctx.RolesIn(v.GetSteps()[i].GetResult().GetValue())
	return c, nil
}

// awaitsRole reports whether a call that depends on the rule must wait for the caller's role, and then sets out.
func (s *Concern) awaitsRole(call *modelapi.Call, out *modelapi.Effect) bool {
	if !s.followsMembers(call.Visit) || call.Step.GetCommand() == txnctx.CommandRole {
		return false
	}
	var instance proto.Message
	if !s.rule.TenantIsInKey() {
		instance, _ = s.decode(call.Instance.Current, "") // an instance that cannot be decoded has no tenant
	}
	_, needs := s.callerAt(call.Visit, call.Step, instance)
	*out = modelapi.Effect{Needs: needs}
	return needs != nil
}

// errOutsideTransaction is the error for an external call or an Await that would have to check a membership. Both last too
// long to hold its lock.
func (s *Concern) errOutsideTransaction() error {
	return txn.Errorf(errcode.FailedPrecondition, "the caller's access to %s cannot be checked%s", s.Definition.Name,
		staffnote.New("the rule of %s follows memberships, which an external call or Await cannot check; "+
			"use AsCaller or RequireRole in an earlier step instead", s.Definition.Name))
}

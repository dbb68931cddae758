package reads

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ReadLeased is a dispatch.LeasedReader. It serves only a cached instance that the caller may see. A transaction reports
// every error, so no response can tell a hidden instance from a missing one. See docs/design/reads.md#generated-reads.
func (s *Service) ReadLeased(ctx context.Context, concern, key string) (_ txn.Result, ok bool) {
	if s.cfg.TransactionsOnly || s.cfg.Types[concern] == "" {
		return txn.Result{}, false
	}
	// The price of a read is known only afterward, so a burst must not get far ahead of the caller's budget.
	if account := budget.From(ctx); account != (budget.Account{}) {
		release, err := s.userReads.Acquire(ctx, account)
		if err != nil {
			return txn.Result{}, false
		}
		defer release()
		if account.Check() != nil {
			return txn.Result{}, false
		}
	}
	stored := s.cached(ctx, concern, key)
	caller, rule := access.CallerFrom(ctx), s.cfg.Rules.Concern(concern)
	if stored != nil && caller.EndUser && rule.Members != nil {
		stored, caller = s.withMembership(ctx, concern, key, stored)
	}
	if stored == nil {
		return txn.Result{}, false
	}
	result := txn.Result{Value: stored.GetValue(), Version: stored.GetVersion()}
	if !caller.EndUser {
		return result, true
	}
	turn, err := beginTurn(ctx, len(stored.GetValue()))
	if err != nil {
		return txn.Result{}, false
	}
	defer turn.End()
	instance := rule.Decode(stored.GetValue())
	switch rule.Level(caller, instance) {
	case access.Full:
		return result, true
	case access.Shared:
		result.Value, err = codec.Marshal(rule.Mask(instance))
		return result, err == nil
	default:
		return txn.Result{}, false
	}
}

// withMembership returns a state of an instance, and the caller with the role that it had in that state's tenant at the
// same moment. first is the result of an earlier read of the instance. The state is nil if there is no such pair to be had.
//
// One read of each is not enough, in either order: the caller would see what was written just after its removal, or what was
// erased just before it joined. One of the two is therefore read before and after the other, and must not have changed.
func (s *Service) withMembership(ctx context.Context, concern, key string, first *rkcyv1.Instance) (*rkcyv1.Instance, txn.Caller) {
	caller, rule := access.CallerFrom(ctx), s.cfg.Rules.Concern(concern)
	instance, ok := decode(ctx, rule, first)
	if !ok {
		return nil, caller
	}
	if !rule.NeedsRole(caller, instance) {
		return first, caller
	}
	tenant := rule.TenantOf(instance)
	caller.Tenant = tenant
	memberKey := rule.Members.Key(caller.Tenant, caller.Name)
	if memberKey == "" { // nobody can be such a member, and the rule may still show the instance
		caller.Role = ""
		return first, caller
	}
	membership := s.cached(ctx, rule.Members.Concern, memberKey)
	if membership == nil {
		return nil, caller
	}
	caller.Role = rule.Members.RoleIn(membership)
	second := s.cached(ctx, concern, key)
	if second == nil || second.GetVersion() == first.GetVersion() {
		return second, caller
	}
	// A busy instance changes between any two reads, but a membership rarely does.
	if now, ok := decode(ctx, rule, second); !ok || rule.TenantOf(now) != tenant {
		return nil, caller
	}
	if s.cached(ctx, rule.Members.Concern, memberKey).GetVersion() != membership.GetVersion() {
		return nil, caller
	}
	return second, caller
}

// decode decodes an instance, unless the caller in ctx has left or cannot afford that.
func decode(ctx context.Context, rule *access.Rule, stored *rkcyv1.Instance) (_ proto.Message, ok bool) {
	turn, err := beginTurn(ctx, len(stored.GetValue()))
	if err != nil {
		return nil, false
	}
	defer turn.End()
	return rule.Decode(stored.GetValue()), true
}

// cached reads an instance from its owner's cache. It returns nil if the instance does not exist, or cannot be read there.
//
// A miss is left to a transaction, because the engine combines the loads of many requests into one query, and limits them.
func (s *Service) cached(ctx context.Context, concern, key string) *rkcyv1.Instance {
	read := tunnel.Read{Concern: concern, Keys: []string{key}, CachedOnly: true}
	answers, _ := s.cfg.Local(ctx, read) // after an error there are none
	if len(answers) == 0 || isNotOwner(answers[0].Err) {
		owner, _, ok := s.remoteOwner(concern, key)
		if !ok || owner.Tunnel == "" || s.cfg.Peers.Tunnel() == nil {
			return nil
		}
		reading, cancel := outlastClient(ctx)
		defer cancel()
		answers, _ = s.askOwner(reading, owner.ID, read)
	}
	if len(answers) == 0 || answers[0].Instance.GetVersion() == 0 {
		return nil
	}
	budget.From(ctx).Charge(budget.Bytes(len(answers[0].Instance.GetValue())))
	return answers[0].Instance
}

package reads

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ReadDirectly is a dispatch.DirectReader. Whether it serves a step depends only on the request, and it has one error for missing
// and hidden instances. See docs/design/reads.md#applying-the-rule.
func (s *Service) ReadDirectly(ctx context.Context, step txn.Step) (_ txn.Result, served bool, _ error) {
	rule := s.cfg.Rules.Concern(step.Concern)
	if s.cfg.Types[step.Concern] == "" || txnlimit.CheckKey(step.Key) != nil || rule.CheckKey(step.Key) != nil {
		return txn.Result{}, false, nil // the transaction says what is wrong
	}
	release, err := s.cfg.Reader.awaitPermit(ctx)
	if err != nil {
		return txn.Result{}, true, err
	}
	defer release()
	if err := payForKeys(ctx, 1); err != nil {
		return txn.Result{}, true, err
	}
	var result txn.Result
	if access.CallerFrom(ctx).EndUser {
		result, err = s.readAsUser(ctx, rule, step)
	} else {
		s.cfg.Reader.Get(ctx, step.Concern, []string{step.Key}, func(_ int, f Found) {
			result, err = txn.Result{ID: f.ID, Value: f.Instance.GetValue(), Version: f.Instance.GetVersion()}, f.Err
		})
	}
	if err == nil && result.Version == 0 {
		missing := txn.Errorf(errcode.NotFound, "%s %q does not exist", step.Concern, step.Key)
		err = txnstate.StepError(missing, &rkcyv1.Step{Concern: step.Concern, Key: step.Key, Command: step.Command})
	}
	return result, true, err
}

// readAsUser returns what the built-in read returns to the end user in ctx, or version 0 if that sees no instance. The gateway
// then treats it like the result of a transaction, and so masks the instances within it.
//
// One read each of the instance and of the caller's membership is not enough, in either order: the caller would see what was
// written just after its removal, or what was erased just before it joined. They are therefore read in turn, until one has kept its
// version. That one was current when the other was read in between.
func (s *Service) readAsUser(ctx context.Context, rule *access.Rule, step txn.Step) (txn.Result, error) {
	caller := access.CallerFrom(ctx)
	var earlier, membership *rkcyv1.Instance // from the previous round, like memberKey
	// If the key names the tenant, the membership comes first. Neither the time, the price nor an error of an outsider's read can then
	// depend on the instance.
	memberKey := membershipNamedBy(rule, step.Key, caller)
	if memberKey != "" {
		var err error
		membership, err = s.cfg.Reader.One(ctx, rule.Members.Concern, memberKey)
		if err != nil || !rule.Admits(rule.Members.RoleIn(membership)) {
			return txn.Result{}, s.withhold(ctx, step.Concern, err)
		}
	}
	for {
		stored, err := s.cfg.Reader.One(ctx, step.Concern, step.Key)
		if err != nil || stored.GetVersion() == 0 {
			return txn.Result{}, err
		}
		if stored.GetVersion() == earlier.GetVersion() {
			return maskResult(ctx, rule, caller, stored)
		}
		var key string
		if caller, key, err = memberOf(ctx, rule, stored); err != nil {
			return txn.Result{}, err
		}
		if key == "" {
			return maskResult(ctx, rule, caller, stored)
		}
		latest, err := s.cfg.Reader.One(ctx, rule.Members.Concern, key)
		if err != nil {
			return txn.Result{}, s.withhold(ctx, step.Concern, err) // it may name the tenant
		}
		caller.Role = rule.Members.RoleIn(latest)
		// A busy instance changes between any two reads, but a membership rarely does.
		if key == memberKey && latest.GetVersion() == membership.GetVersion() {
			return maskResult(ctx, rule, caller, stored)
		}
		earlier, membership, memberKey = stored, latest, key
	}
}

// membershipNamedBy returns the key of the membership without which c cannot see the instance with the given key, or "" if that key
// does not tell.
func membershipNamedBy(rule *access.Rule, key string, c txn.Caller) string {
	if rule.Members == nil || !rule.TenantIsInKey() || rule.HoldsMemberships() && rule.Members.User.In(key) == c.Name {
		return ""
	}
	return rule.Members.Key(rule.TenantColumn.In(key), c.Name)
}

// memberOf returns the caller in ctx for the tenant of an instance, without a role, and the key of the membership that has its
// role. The key is empty if the rule needs none, or nobody can be such a member.
func memberOf(ctx context.Context, rule *access.Rule, stored *rkcyv1.Instance) (_ txn.Caller, key string, _ error) {
	caller := access.CallerFrom(ctx)
	if rule.Members == nil {
		return caller, "", nil
	}
	turn, err := beginTurn(ctx, len(stored.GetValue()))
	if err != nil {
		return caller, "", err
	}
	defer turn.End()
	instance := rule.Decode(stored.GetValue())
	if !rule.NeedsRole(caller, instance) {
		return caller, "", nil
	}
	caller.Tenant, caller.Role = rule.TenantOf(instance), ""
	return caller, rule.Members.Key(caller.Tenant, caller.Name), nil
}

// maskResult returns an instance as the built-in read returns it to an end user, or the zero Result if it is hidden.
func maskResult(ctx context.Context, rule *access.Rule, caller txn.Caller, stored *rkcyv1.Instance) (txn.Result, error) {
	turn, err := beginTurn(ctx, len(stored.GetValue()))
	if err != nil {
		return txn.Result{}, err
	}
	defer turn.End()
	result, instance := txn.Result{Value: stored.GetValue(), Version: stored.GetVersion()}, rule.Decode(stored.GetValue())
	switch rule.Level(caller, instance) {
	case access.Full:
	case access.Shared:
		result.Value, err = codec.Marshal(rule.Mask(instance))
	default:
		result = txn.Result{}
	}
	return result, err
}

package reads

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// visible returns a result as the end user in ctx may see it. It omits the path that the read took, which can depend
// on whether the instance exists.
func (s *Service) visible(ctx context.Context, resolve access.Resolver, concern string, r *edgev1.ReadResult) (*edgev1.ReadResult, error) {
	turn, err := beginTurn(ctx, len(r.GetInstance().GetValue()))
	if err != nil {
		return nil, err
	}
	defer turn.End()
	out := &edgev1.ReadResult{Key: r.GetKey()}
	switch {
	case r.GetError() != nil:
		out.Error = txnstate.ErrorToProto(txn.AsError(s.withhold(ctx, concern, txnstate.ErrorFromProto(r.GetError()))))
		out.Error.Message, _ = staffnote.Split(out.GetError().GetMessage()) // it is in a response, so the gateway leaves it alone
	case r.GetVersion() > 0:
		stored := r.GetInstance().GetValue()
		value, level, err := s.cfg.Rules.ViewResolving(access.CallerFrom(ctx), exempt(turn, resolve), concern, stored)
		if err != nil {
			return nil, err
		}
		if level > access.None {
			out.Version, out.Instance = r.GetVersion(), s.toAny(concern, &rkcyv1.Instance{Value: value})
		}
	}
	return out, nil
}

// beginTurn waits until the caller in ctx may have an instance of the given size decoded and masked. That can cost far more
// than the bytes that it then gets. The turn must be ended.
func beginTurn(ctx context.Context, size int) (*budget.Turn, error) {
	turn := budget.From(ctx).NewTurn()
	if err := turn.Begin(ctx); err != nil {
		return nil, err
	}
	if err := turn.AwaitRoom(ctx, size); err != nil {
		turn.End()
		return nil, err
	}
	return turn, nil
}

// exempt returns a Resolver whose waits are not charged to a turn. It is nil if resolve is.
func exempt(turn *budget.Turn, resolve access.Resolver) access.Resolver {
	if resolve == nil {
		return nil
	}
	return func(rule *access.Rule, instance proto.Message) (caller txn.Caller, err error) {
		turn.Exempt(func() { caller, err = resolve(rule, instance) })
		return caller, err
	}
}

// maskSensitive masks the sensitive fields of a result's instance, if the client in ctx gets them masked.
func (s *Service) maskSensitive(ctx context.Context, concern string, r *edgev1.ReadResult) {
	if rule := s.cfg.Rules.Concern(concern); r.GetInstance() != nil && rule.Masks(ctx) {
		r.Instance.Value = rule.MaskStored(r.GetInstance().GetValue())
	}
}

// withhold returns err, which may be nil, as the caller in ctx may see it. It logs an error that it replaces.
func (s *Service) withhold(ctx context.Context, concern string, err error) error {
	if err == nil || !access.CallerFrom(ctx).EndUser {
		return err
	}
	public, withheld := access.ReadError(concern, err)
	if withheld && ctx.Err() == nil {
		s.cfg.Logger.WarnContext(ctx, "an end user's read has failed", "concern", concern, "error", err)
	}
	return public
}

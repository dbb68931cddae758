package reads

import (
	"context"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Database is the primary database.
type Database interface {
	// Await waits until the database has applied the changes that the listed transactions made to a
	// Concern. If the list is empty, it waits for all acknowledged transactions.
	Await(ctx context.Context, concern string, after []string) error
	// List calls the callback for every instance of a page. If the caller in ctx is an end user, the page holds only the
	// instances and fields that it may see.
	List(
		ctx context.Context, in *edgev1.ListRequest, each func(key string, instance *rkcyv1.Instance),
	) (nextPageToken string, err error)
}

// List implements edgev1.ReadServiceServer.
func (s *Service) List(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	caller := access.CallerFrom(ctx)
	if err := s.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return nil, err
	}
	rule := s.cfg.Rules.Concern(in.GetConcern())
	member, err := s.cfg.Members.ResolveList(ctx, rule, in.GetFilter())
	if err != nil {
		return nil, err
	}
	out, err := s.list(txn.WithCaller(ctx, member), in)
	if err != nil {
		return nil, s.withhold(ctx, in.GetConcern(), err)
	}
	// Only a read after the rows sees every removal that precedes them.
	if now, err := s.cfg.Members.ResolveList(ctx, rule, in.GetFilter()); err != nil {
		return nil, err
	} else if now != member {
		return nil, txn.Errorf(errcode.Unavailable, "the caller's role has changed during the list; try again")
	}
	return out, dispatch.Reserve(ctx, codec.Size(out))
}

func (s *Service) list(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	after, consistency := splitIDs(in.GetAfter()), in.GetConsistency()
	if consistency == edgev1.Consistency_CONSISTENCY_UNSPECIFIED {
		consistency = edgev1.Consistency_CONSISTENCY_EVENTUAL
		if len(after) > 0 {
			consistency = edgev1.Consistency_CONSISTENCY_SESSION
		}
	}
	switch {
	case s.cfg.Types[in.GetConcern()] == "":
		return nil, s.errUnreadable(in.GetConcern())
	case edgev1.Consistency_name[int32(consistency)] == "":
		return nil, txn.Errorf(errcode.InvalidArgument, "unknown consistency %d; use a value of the Consistency enum", consistency)
	case len(after) > 0 && consistency != edgev1.Consistency_CONSISTENCY_SESSION:
		return nil, txn.Errorf(errcode.InvalidArgument, "the field after requires consistency SESSION")
	}
	if _, err := parseIDs(after); err != nil {
		return nil, err
	}
	if consistency == edgev1.Consistency_CONSISTENCY_LINEARIZABLE || len(after) > 0 {
		if err := s.cfg.Database.Await(ctx, in.GetConcern(), after); err != nil {
			return nil, err
		}
	}
	out := &edgev1.ListResponse{}
	done, err := budget.BeginQuery(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	// The database has shown each row through the view of an end user, in order to fill the page.
	view := s.cfg.Rules.ViewOf(ctx, nil)
	out.NextPageToken, err = s.cfg.Database.List(ctx, in, func(key string, instance *rkcyv1.Instance) {
		value := instance.GetValue()
		if !view.Caller.EndUser {
			value, _, _ = view.Stored(in.GetConcern(), value) // it has no Resolve
		}
		result := &edgev1.ReadResult{Key: key, Version: instance.GetVersion(), Instance: s.toAny(in.GetConcern(), value)}
		out.Instances = append(out.Instances, result)
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// maxIDs exceeds the number of valid IDs that fit into a request. A request of commas would yield 30 times as many.
const maxIDs = 1 << 15

// splitIDs splits comma-separated transaction IDs. A response header can list several IDs, and a
// client may copy it into ListRequest.after unchanged.
func splitIDs(after []string) (ids []string) {
	for _, text := range after {
		for id := range strings.SplitSeq(text, ",") {
			ids = append(ids, strings.TrimSpace(id))
			if len(ids) == maxIDs {
				return append(ids, "…") // which parseIDs rejects
			}
		}
	}
	return ids
}

func parseIDs(after []string) (ids []txn.ID, err error) {
	for _, text := range after {
		id, err := txn.ParseID(text)
		if err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "field \"after\": %s", txn.AsError(err).Message)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

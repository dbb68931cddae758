package node

import (
	"context"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// List implements edgev1.ReadServiceServer.
func (r *reads) List(ctx context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	after, consistency := listed(in.GetAfter()), in.GetConsistency()
	if consistency == edgev1.Consistency_CONSISTENCY_UNSPECIFIED {
		consistency = edgev1.Consistency_CONSISTENCY_EVENTUAL
		if len(after) > 0 {
			consistency = edgev1.Consistency_CONSISTENCY_SESSION
		}
	}
	switch {
	case r.types[in.GetConcern()] == "":
		return nil, r.unknown(in.GetConcern())
	case edgev1.Consistency_name[int32(consistency)] == "":
		return nil, txn.Errorf(errcode.InvalidArgument, "consistency %d is not known", consistency)
	case len(after) > 0 && consistency != edgev1.Consistency_CONSISTENCY_SESSION:
		return nil, txn.Errorf(errcode.InvalidArgument, "after is for lists of consistency SESSION")
	case r.database.Target == nil:
		return nil, query.ErrNoDatabase()
	}
	for _, text := range after {
		if _, err := txn.ParseID(text); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "after: %s", txn.AsError(err).Message)
		}
	}
	if consistency == edgev1.Consistency_CONSISTENCY_LINEARIZABLE || len(after) > 0 {
		if err := r.database.Await(ctx, in.GetConcern(), after); err != nil {
			return nil, err
		}
	}
	page, err := r.database.Target.List(ctx, storage.List{
		Concern: in.GetConcern(), Filter: in.GetFilter(), OrderBy: in.GetOrderBy(), PageSize: int(in.GetPageSize()), PageToken: in.GetPageToken(),
		Slow: r.slowLists,
	})
	if err != nil {
		return nil, err
	}
	if page.MissingIndex != "" {
		r.logger.Warn("a list reads most of a large table", "concern", in.GetConcern(), "filter", in.GetFilter(), "order_by", in.GetOrderBy(), "missing_index", page.MissingIndex)
	}
	out := &edgev1.ListResponse{NextPageToken: page.Next, MissingIndex: page.MissingIndex}
	for _, i := range page.Instances {
		out.Instances = append(out.Instances, &edgev1.ReadResult{Key: i.Key, Version: i.GetVersion(), Instance: r.any(in.GetConcern(), i.GetValue())})
	}
	return out, nil
}

// slowLists reports whether lists that read most of a large table are only reported.
func slowLists(p platformfile.Config) bool { return p.GetEdge().GetSlowLists() == "report" }

func (r *reads) unknown(concern string) error {
	names := slices.Sorted(maps.Keys(r.types))
	return txn.Errorf(errcode.Unimplemented, "there is no Concern %q%s; there are %s", concern, suggest.Hint(concern, names), strings.Join(names, ", "))
}

func (r *reads) any(concern string, value []byte) *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + r.types[concern], Value: value}
}

package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func (e *edgeRole) newReads() *reads.Service {
	types := map[string]string{}
	for _, c := range e.cfg.Application.AllConcerns() {
		types[c.Name] = ""
		if !c.Mapping.InsertOnly {
			types[c.Name] = string(c.New().ProtoReflect().Descriptor().FullName())
		}
	}
	return reads.New(reads.Config{
		Reader: e.reader, Types: types, Rules: e.rules, Members: e.members,
		Database: listDatabase{e.database, e.rules}, Logger: e.cfg.Logger,
	})
}

func (e *edgeRole) newReader() *reads.Reader {
	// Memberships too must then come from transactions, or a stale one would hide even a transaction's result from a new member.
	if !e.cfg.Platform.GetEdge().GetLeasedReads() {
		return reads.NewReader(reads.ReaderConfig{Runner: &e.runner})
	}
	return reads.NewReader(reads.ReaderConfig{
		Runner: &e.runner, Peers: e.peers, Logger: e.cfg.Logger,
		Local: func(ctx context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
			if p := e.processors.current.Load(); p == nil || !p.Serves(r.Concern) {
				return nil, nil
			}
			return e.processors.read(ctx, r)
		},
		Route: func(concern, key string) (string, int32, error) {
			s, err := e.api.deferred.Service()
			if err != nil {
				return "", 0, err
			}
			return s.Router.Route(concern, key)
		},
	})
}

// listDatabase adapts the primary database to reads.Database.
type listDatabase struct {
	db    *query.Database
	rules *access.Rules
}

// Await implements reads.Database.
func (d listDatabase) Await(ctx context.Context, concern string, after []string) error {
	if d.db.Target == nil {
		return query.ErrNoDatabase()
	}
	return d.db.Await(ctx, concern, after)
}

// List implements reads.Database.
func (d listDatabase) List(
	ctx context.Context, in *edgev1.ListRequest, each func(string, *rkcyv1.Instance),
) (next string, err error) {
	if d.db.Target == nil {
		return "", query.ErrNoDatabase()
	}
	page, err := listInstances(ctx, d.db.Target, in, pglist.Request{Rules: d.rules}, each)
	if err != nil {
		return "", err
	}
	return page.Next, nil
}

// listRequest is a list request of the edge API or of the admin API.
type listRequest interface {
	GetConcern() string
	GetFilter() string
	GetOrderBy() string
	GetPageSize() int32
	GetPageToken() string
}

func listInstances(
	ctx context.Context, db query.Target, in listRequest, list pglist.Request, each func(string, *rkcyv1.Instance),
) (*pglist.Page, error) {
	list.Concern, list.Filter, list.OrderBy = in.GetConcern(), in.GetFilter(), in.GetOrderBy()
	list.PageSize, list.PageToken = int(in.GetPageSize()), in.GetPageToken()
	list.Caller = access.CallerFrom(ctx)
	list.Masked = access.Masks(ctx)
	page, err := db.List(ctx, list)
	if err != nil {
		return nil, err
	}
	for _, i := range page.Instances {
		each(i.Key, i.Instance)
	}
	return page, nil
}

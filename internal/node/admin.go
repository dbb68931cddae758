package node

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/preflight"
	"github.com/rocketcycle/rocketcycle/internal/storage/verify"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Admin returns the configuration of the admin service for a platform of the application. targets
// holds the open storage targets, by name.
func (a Application) Admin(
	platform platformfile.Config, log kafka.Config, router *topology.Router, targets map[string]Target,
) admin.Config {
	c := admin.Config{
		Log: log, Program: a.Name, Router: router, Types: a.Types(), Read: a.readPlatform, Matches: verify.Matcher(a.Mappings()),
	}
	c.Connect = func(ctx context.Context) (txn.Runner, func(), error) {
		return submit.Connect(ctx, submit.Config{
			Log: log, ResponseTopic: router.Names().ResponseTopic(), Logger: log.Logger,
			Client: txnsubmit.Config{Router: router, RecordBytes: router.RecordBytes, Describe: c.Types.Describe},
		})
	}
	primary := platform.Primary()
	for _, t := range platform.GetStorage().GetTargets() {
		db := targets[t.GetName()]
		d := admin.Database{
			Database: healthcheck.Database{Target: t.GetName(), Address: pgclient.Redact(t.GetDsn())},
			Primary:  t == primary,
			Load: func(ctx context.Context, concern, key string) (*rkcyv1.Instance, error) {
				if db == nil {
					return nil, errors.New("this process has no address for the database")
				}
				found, err := db.Load(ctx, concern, []string{key})
				if err != nil {
					return nil, errors.New(pgclient.Redact(err.Error()))
				}
				return found[key], nil
			},
		}
		if db != nil {
			d.Written = func(ctx context.Context, brokers *kafka.Admin) (uint64, error) {
				return writer.FollowWriters(ctx, brokers, router.Names(), t.GetName(), db)
			}
			d.Check = func(
				ctx context.Context, published *rkcyv1.PlatformConfig, deep bool,
			) (storageapi.Position, []*rkcyv1.Problem, error) {
				check := databaseCheck{app: a, name: t.GetName(), db: db, primary: t == primary, deep: deep}
				at, err := check.run(ctx, log, published)
				return at, check.problems, err
			}
		}
		c.Databases = append(c.Databases, d)
	}
	if len(a.Concerns) > 0 {
		db, _ := targets[primary.GetName()].(*pg.Target)
		c.CheckRelease = func(ctx context.Context, s *registry.State) *adminv1.ReleaseCheck {
			return preflight.Check(ctx, a.AllConcerns(), s, db)
		}
		if db != nil {
			c.CallWarnings = func(ctx context.Context) []string { return pg.CallWarnings(ctx, db) }
		}
	}
	c.Primary, c.HistoryOff = primary.GetName(), quantity.Duration(platform.GetStorage().GetHistory()) == 0
	if db := targets[primary.GetName()]; db != nil {
		c.History, c.Named = history.TableIn(db), a.keySearch(db).Expand
		c.Calls = db
		c.List = func(
			ctx context.Context, in *adminv1.ListInstancesRequest, each func(string, *rkcyv1.Instance),
		) (*adminv1.ListInstancesResponse, error) {
			options := pglist.Request{NewestFirst: in.GetNewestFirst(), Count: in.GetDescribe()}
			page, err := listInstances(ctx, db, in, options, each)
			if err != nil {
				return nil, err
			}
			out := &adminv1.ListInstancesResponse{NextPageToken: page.Next}
			if in.GetDescribe() {
				out.Table = &adminv1.InstanceTable{Rows: page.Size.Rows, Estimated: page.Size.Estimated, ByTime: page.ByTime}
			}
			return out, nil
		}
	}
	return c
}

// readPlatform parses, completes and checks a platform file before it is published.
func (a Application) readPlatform(file string) (platformfile.Config, error) {
	cfg, err := platformfile.Parse([]byte(file), "platform file")
	if err != nil {
		return cfg, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	cfg = a.Complete(cfg)
	if err := errors.Join(cfg.CheckConcerns(a.Name, a.ConcernNames()), cfg.CheckCalls(gateway.CheckCall, a.JobNames())); err != nil {
		return cfg, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return cfg, Fits(a, cfg.Proto())
}

// Types returns the message types of the application's instances, payloads and results.
func (a Application) Types() admin.Types {
	types := admin.Types{Concerns: map[string]admin.Messages{}, Functions: a.FunctionSet()}
	for _, c := range a.AllConcerns() {
		m := admin.Messages{Instance: c.New, Payload: map[string]func() proto.Message{}, Result: map[string]func() proto.Message{}}
		for _, command := range slices.Concat(c.Commands, datamodel.IndexCommands(c)) {
			m.Payload[command.Name], m.Result[command.Name] = command.NewPayload, command.NewResult
		}
		if slices.ContainsFunc(a.Concerns, func(own Concern) bool { return own.Name == c.Name }) {
			m.KeyOf = c.KeyOf
		}
		types.Concerns[c.Name] = m
	}
	for _, c := range a.ConfigConcerns {
		types.Concerns[c.Name] = admin.Messages{Instance: c.New}
	}
	return types
}

// maxFeed limits the number of offsets that one API request reads from a storage partition. The limit is needed
// because portal pages repeat their requests periodically; it does not apply to the command line.
const maxFeed = 50_000

// adminAPI holds the admin services, which the edge and the portal share.
type adminAPI struct {
	*process
	deferred admin.Deferred
	callers  peers.Callers      // nil without the edge role
	members  *memberships.Cache // nil without the edge role, or without memberships
}

// start makes the services accept calls. Only its first call has an effect.
func (a *adminAPI) start(router *topology.Router) { a.deferred.Start(a.newAdmin(router)) }

// auditReveal is a dispatch.Auditor.
func (a *adminAPI) auditReveal(ctx context.Context, reason, subject string) error {
	s, err := a.deferred.Service()
	if err != nil {
		return err
	}
	return s.Reveal(ctx, reason, subject)
}

// newAdmin returns an admin service that uses the databases of the process.
func (p *process) newAdmin(router *topology.Router) *admin.Service {
	c := p.cfg.Application.Admin(p.cfg.Platform, p.cfg.log(), router, p.targets)
	c.Author, c.MaxFeed, c.Now = author, maxFeed, p.cfg.Now
	for i := range c.Databases {
		c.Databases[i].Address = "" // do not reveal addresses to API callers
	}
	return admin.New(c)
}

// author names the caller for the audit log. It uses only the credentials and the connection,
// because the fields of a request can be forged.
func author(ctx context.Context) string {
	name := "edge client"
	if p, ok := auth.PrincipalFrom(ctx); ok && p.ID() != "" {
		name = p.ID()
	}
	if p, ok := peer.FromContext(ctx); ok && p.Addr.Network() != "bufconn" {
		name += " " + p.Addr.String()
	}
	return name
}

// services returns the admin API if all is true, and otherwise only the part that clients need.
func (a *adminAPI) services(all bool) ([]service.Definition, error) {
	transactions := func(s *admin.Service) any {
		return &admin.TransactionService{Platform: s, Rules: a.rules, Resolver: a.members.Resolver}
	}
	if !all {
		desc, document, err := admin.TransactionQueries()
		if err != nil {
			return nil, err
		}
		return []service.Definition{{Register: a.deferred.Register(desc, transactions), OpenAPI: document}}, nil
	}
	return []service.Definition{
		{Register: a.deferred.Register(&adminv1.TransactionService_ServiceDesc, transactions), OpenAPI: adminv1.OpenAPI},
		{
			Register: a.deferred.Register(&adminv1.PlatformService_ServiceDesc, func(s *admin.Service) any { return s }),
			OpenAPI:  adminv1.PlatformOpenAPI,
		},
		a.clusterService(),
	}, nil
}

func (a *adminAPI) clusterService() service.Definition {
	return service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { adminv1.RegisterClusterServiceServer(r, a.cluster()) },
		OpenAPI:  adminv1.ClusterOpenAPI,
	}
}

func (a *adminAPI) cluster() *peers.Service {
	return &peers.Service{
		Peers: a.peers, ID: a.id, Callers: a.callers,
		CheckStarted: func() error {
			_, err := a.deferred.Service()
			return err
		},
		ProcessTopic: func(name string) (string, int32, error) {
			v := a.versions.Version()
			c, err := topology.ConcernOf(v.GetConfig(), name)
			if err != nil {
				return "", 0, err
			}
			return topology.NewNames(v.GetConfig()).ProcessTopic(name), c.GetPartitions(), nil
		},
	}
}

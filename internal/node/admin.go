package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Admin configures the service of operators for a platform of the application. targets
// are the storage targets that can be asked, by name.
func (a Application) Admin(platform platformfile.Config, log kafka.Config, router *topology.Router, targets map[string]Target) admin.Config {
	c := admin.Config{Log: log, Program: a.Name, Router: router, Types: a.Types(), Read: a.readPlatform}
	primary := platform.Primary()
	for _, t := range platform.GetStorage().GetTargets() {
		db := targets[t.GetName()]
		d := admin.Database{
			Target: t.GetName(), Primary: t == primary, Address: pg.Redact(t.GetDsn()),
			Load: func(ctx context.Context, concern, key string) (*rkcyv1.Instance, error) {
				if db == nil {
					return nil, errors.New("its address is not known here")
				}
				found, err := db.Load(ctx, concern, []string{key})
				if err != nil {
					return nil, errors.New(pg.Redact(err.Error()))
				}
				return found[key], nil
			},
		}
		if db != nil {
			d.Problems = func(ctx context.Context, published *rkcyv1.PlatformConfig) ([]string, error) {
				return a.databaseProblems(ctx, t, db, published)
			}
		}
		c.Databases = append(c.Databases, d)
	}
	if db := targets[primary.GetName()]; db != nil {
		c.History, c.Named = history.TableIn(db), a.keySearch(db).Expand
		c.List = func(ctx context.Context, in *adminv1.ListInstancesRequest, each func(string, *rkcyv1.Instance)) (next, missingIndex string, err error) {
			return listInstances(ctx, db, platform, in, each)
		}
	}
	return c
}

// readPlatform reads a platform file that is to be published.
func (a Application) readPlatform(file string) (platformfile.Config, error) {
	cfg, err := platformfile.Parse([]byte(file), "platform file")
	if err != nil {
		return cfg, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if cfg = a.Complete(cfg); len(a.Concerns) == 0 { // rkcy, which takes any
		return cfg, nil
	}
	if err := cfg.CheckCalls(gateway.CheckCall); err != nil {
		return cfg, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return cfg, Fits(a, cfg.Proto())
}

// Types returns the types of the application's records.
func (a Application) Types() admin.Types {
	types := admin.Types{}
	for _, c := range a.AllConcerns() {
		m := admin.Messages{Instance: c.Definition.New, Payload: map[string]func() proto.Message{}, Result: map[string]func() proto.Message{}}
		for _, own := range c.Definition.Commands {
			m.Payload[own.Name], m.Result[own.Name] = own.NewPayload, own.NewResult
		}
		types[c.Definition.Name] = m
	}
	for _, c := range a.ConfigConcerns {
		types[c.Name] = admin.Messages{Instance: c.New}
	}
	return types
}

const (
	// parkedShown is how many parked instances are named in one sentence.
	parkedShown = 3
	// databaseWait is how long a database may take to answer.
	databaseWait = 3 * time.Second
)

// ParkedText says which instances a storage target refuses, some of them, and why; "" if
// there are none.
func ParkedText(target string, parked []storage.RejectedRow) string {
	if len(parked) == 0 {
		return ""
	}
	var named []string
	for _, p := range parked[:min(parkedShown, len(parked))] {
		named = append(named, pg.Redact(p.String()))
	}
	if more := len(parked) - len(named); more > 0 {
		named = append(named, fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("storage target %s refuses rows, whose instances are parked: %s", target, strings.Join(named, "; "))
}

// databaseProblems asks a database what it refuses, and a primary also for what it lacks.
func (a Application) databaseProblems(ctx context.Context, t *platformv1.Target, db Target, published *rkcyv1.PlatformConfig) (problems []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, databaseWait)
	defer cancel()
	parked, err := db.RejectedRows(ctx)
	if len(parked) > 0 {
		problems = append(problems, admin.Problem(ParkedText(t.GetName(), parked), fmt.Sprintf("fix the cause; then \"%s db resume\" writes them", a.Name)))
	}
	if err == nil && t.GetRole() == platformfile.RolePrimary {
		var lacks []string
		if lacks, err = PrimaryLacks(ctx, db, t.GetName(), published); len(lacks) > 0 {
			problems = append(problems, admin.Problem(fmt.Sprintf("processors whose primary is storage target %s wait until it has %s, since partitions were changed while another one was the primary",
				t.GetName(), strings.Join(lacks, ", ")), "run its storage workers until they have caught up"))
		}
	}
	if err != nil {
		return problems, errors.New(pg.Redact(err.Error()))
	}
	return problems, nil
}

// maxFeed is how many offsets of a partition of the change feed, each with up to 32 changes, are read for one answer:
// pages ask again and again. The command line reads all.
const maxFeed = 50_000

// startAdmin makes the services of operators answer.
func (n *Node) startAdmin(router *topology.Router) {
	c := n.cfg.Application.Admin(n.cfg.Platform, n.cfg.log(), router, n.targets)
	c.Author, c.MaxFeed, c.Now = author, maxFeed, n.cfg.Now
	for i := range c.Databases {
		c.Databases[i].Address = "" // callers must not know it
	}
	n.admin.Start(admin.New(c))
}

// author names the caller for the audit log: by what it has shown and its connection,
// never by what a request says.
func author(ctx context.Context) string {
	name := "edge client"
	if p, ok := auth.PrincipalFrom(ctx); ok {
		name = p.ID()
	}
	if p, ok := peer.FromContext(ctx); ok && p.Addr.Network() != "bufconn" {
		name += " " + p.Addr.String()
	}
	return name
}

// adminServices are those of operators that edges and portals have.
func (n *Node) adminServices() []edge.Service {
	return []edge.Service{
		{
			Register: n.admin.Register(&adminv1.TransactionService_ServiceDesc, func(s *admin.Service) any {
				return &admin.TransactionService{Platform: s, Cache: n.results, Steps: n.push.Steps}
			}),
			OpenAPI: adminv1.OpenAPI,
		},
		{
			Register: n.admin.Register(&adminv1.PlatformService_ServiceDesc, func(s *admin.Service) any { return s }),
			OpenAPI:  adminv1.PlatformOpenAPI,
		},
	}
}

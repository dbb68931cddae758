package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strconv"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	costsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/costs/proto/costs/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
)

const (
	platformName = "bench"
	targetName   = "main"
)

// Values of nodeConfig.App.
const (
	appRPG  = ""
	appBank = "bank"
	appTPCC = "tpcc"
	appSale = "sale"
	// appTheater is the application of the "reads" workload.
	appTheater = "theater"
	// appCosts is the application of the "costs" workload.
	appCosts = "costs"
	// appSaleByEvent is appSale with the event as its partition key.
	appSaleByEvent = "sale by event"
	// appRelease is the release of the rpg that the game day rolls out.
	appRelease = "release"
)

// application returns the rpg example.
func application() node.Application {
	return node.Application{
		Name: "rpg",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(logic.Character{}),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
		Services:       edge.Services(),
		Migrations:     db.Migrations(),
	}
}

// nodeConfig configures a platform node that runs in a child process.
type nodeConfig struct {
	App         string `json:"app,omitempty"`
	Bootstrap   string `json:"bootstrap"`
	DSN         string `json:"dsn"`
	Environment string `json:"environment"`
	Partitions  int    `json:"partitions"`
	CacheBytes  int64  `json:"cache_bytes"`
	// Active is the number of active processors; 0 is the default.
	Active int `json:"active,omitempty"`
	// Zone is the rack of the nearest broker, or empty.
	Zone string `json:"zone,omitempty"`
	// GRPC is the address of the edge. By default, it is a free port.
	GRPC string `json:"grpc,omitempty"`
	// TokenKey, if set, is the file with the key of the development tokens that identify end users.
	TokenKey string `json:"token_key,omitempty"`

	// Committers and Hold apply to the handwritten service. Committers is the number of batches of trades that it
	// runs at once, or 0 for a transaction per request.
	Committers int        `json:"committers,omitempty"`
	Hold       holdMethod `json:"hold"`
	// Connections is the size of that service's pool; 0 is defaultConnections.
	Connections int `json:"connections,omitempty"`

	Settings map[string]string `json:"settings,omitempty"`
}

func (c nodeConfig) application() node.Application {
	switch c.App {
	case appBank:
		return bankApplication()
	case appTPCC:
		return tpccApplication()
	case appSale: // the bursts take no payments
		return node.Application(sale.Application(partner.Client{}))
	case appSaleByEvent:
		return node.Application(sale.PartitionByEvent(sale.Application(partner.Client{})))
	case appTheater:
		return theaterApplication()
	case appCosts:
		return costsApplication()
	case appRelease:
		return withBank(application())
	default:
		return application()
	}
}

func (c nodeConfig) platform() platformfile.Config {
	app := c.application()
	var concerns []*platformv1.Concern
	for _, d := range app.Concerns {
		concerns = append(concerns, &platformv1.Concern{
			Name: new(d.Name), Partitions: new(cmp.Or(int32(c.Partitions), platformv1.Default_Concern_Partitions)),
			Preload: new(c.App != appCosts || d.Name != costsv1.InvoiceConcern),
		})
	}
	return app.Complete(platformfile.Config{File: &platformv1.File{
		ActiveProcessors: new(strconv.Itoa(max(c.Active, 1))),
		Name:             new(platformName), Environment: new(cmp.Or(c.Environment, platformv1.Default_File_Environment)),
		WithoutPartitionKey: []string{platformfile.AllConcerns}, // some workloads measure what that costs

		Kafka:    &platformv1.Kafka{Bootstrap: new(c.Bootstrap), Extra: c.Settings},
		Concerns: concerns,
		Storage: &platformv1.Storage{
			Targets: []*platformv1.Target{{Name: new(targetName), Dsn: new(c.DSN)}},
		},
		Edge: &platformv1.Edge{Http: new("127.0.0.1:0"), Grpc: new(cmp.Or(c.GRPC, "127.0.0.1:0"))},
		Processor: &platformv1.Processor{
			CacheBytes: new(strconv.FormatInt(cmp.Or(c.CacheBytes, defaults.CacheBytes), 10)),
		},
	}})
}

// tokens returns the issuer of the end users' tokens, or nil. Callers without a token have the admin role.
func (c nodeConfig) tokens() (*devtoken.Issuer, error) {
	if c.TokenKey == "" {
		return nil, nil
	}
	issuer, err := devtoken.Load(c.TokenKey)
	if err != nil {
		return nil, err
	}
	issuer.Mode = devtoken.Open
	return issuer, nil
}

// migrate creates the tables of a platform, or those that a release adds.
func (c nodeConfig) migrate(ctx context.Context, logger *slog.Logger) error {
	if _, err := pgmigrate.Up(ctx, c.DSN, c.application().Migrations, logger); err != nil {
		return fmt.Errorf("tables: %w", err)
	}
	return nil
}

// guard protects the tables against other programs, as "db migrate" does.
func (c nodeConfig) guard(ctx context.Context) error {
	mappings := c.application().Mappings()
	target, err := pg.Open(pg.Config{DSN: c.DSN, Mappings: mappings})
	if err != nil {
		return err
	}
	defer target.Close()
	if err := pg.InstallGuards(ctx, target); err != nil {
		return err
	}
	return pg.Grant(ctx, c.DSN, pg.Guards(mappings, "")) // like "rkcy guard", without which an imported table is not preloaded
}

// publish creates the topics and publishes the configuration, as "platform update" does.
func (c nodeConfig) publish(ctx context.Context, logger *slog.Logger) error {
	p := c.platform()
	update, err := rollout.PrepareUpdate(ctx, node.Stream(p, "bench", logger), p)
	if err != nil {
		return err
	}
	_, err = update.Apply(ctx, "bench")
	return err
}

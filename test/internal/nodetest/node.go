package nodetest

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"sync"
	"testing"
	"time"

	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/rocketcycle/rocketcycle/internal/control/maintenance"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// NewFile returns the file of a new platform on the given broker, and applies the migrations to its new database.
func NewFile(t testing.TB, log kafka.Config, migrations fs.FS, concerns ...*platformv1.Concern) platformfile.Config {
	t.Helper()
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatal(err)
	}
	// One Concern is cold after each restart, so that the tests cover loads as well as preloading.
	concerns[0].Preload = new(false)
	return platformfile.Config{File: &platformv1.File{
		Name: new(kafkatest.Name(t, "platform")), Environment: new("test"),
		Kafka:    &platformv1.Kafka{Bootstrap: new(log.Bootstrap)},
		Concerns: concerns,
		Storage:  &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: &dsn}}},
		Edge:     &platformv1.Edge{Http: new("127.0.0.1:0"), Grpc: new("127.0.0.1:0")},
	}}
}

// FileOption changes a platform file before it is first published.
type FileOption func(platformfile.Config)

// AllActive makes every processor own partitions. Tests of locks, messages and takeovers between workers need it,
// because a second processor is otherwise a standby.
func AllActive(file platformfile.Config) {
	if len(file.Concerns) == 0 || file.Concerns[0].Partitions == nil {
		panic("set partition counts, or no transaction can cross workers")
	}
	file.ActiveProcessors = new("all")
	file.WithoutPartitionKey = []string{platformfile.AllConcerns}
}

// Partitioned returns a Concern's entry in a platform file.
func Partitioned(name string, partitions int32) *platformv1.Concern {
	return &platformv1.Concern{Name: &name, Partitions: &partitions}
}

// TryPublish does what "platform update" does.
func TryPublish(ctx context.Context, log kafka.Config, cfg platformfile.Config, author string) (*rkcyv1.PlatformVersion, error) {
	update, err := rollout.PrepareUpdate(ctx, log, cfg)
	if err != nil {
		return nil, err
	}
	return update.Apply(ctx, author)
}

// Publish is like TryPublish, but fails the test at an error.
func Publish(t testing.TB, log kafka.Config, cfg platformfile.Config) *rkcyv1.PlatformVersion {
	t.Helper()
	version, err := TryPublish(t.Context(), log, cfg, "test")
	if err != nil {
		t.Fatal(err)
	}
	return version
}

// LaunchNode runs a node until stop is called or the test ends, and waits until it is ready. The channel receives the
// result of Run. Without a logger in cfg, the node logs to the test.
func LaunchNode(t testing.TB, cfg node.Config) (n *node.Node, stop func(), ended <-chan error, err error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	cfg.Platform = cfg.Platform.Clone() // tests edit their file while the node reads it
	if n, err = node.New(cfg.WithTestTimeouts()); err != nil {
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	var running sync.WaitGroup
	running.Go(func() { result <- n.Run(ctx) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	select {
	case <-n.Ready():
		return n, stop, result, nil
	case err = <-result:
		if err == nil {
			err = errors.New("the node ended before it was ready")
		}
	case <-time.After(2 * time.Minute):
		err = errors.New("the node is not ready after two minutes")
	}
	return nil, nil, nil, err
}

// StartNode is like LaunchNode, but fails the test unless the node starts, and later drains without an error.
func StartNode(t testing.TB, cfg node.Config) (n *node.Node, stop func()) {
	t.Helper()
	n, halt, ended, err := LaunchNode(t, cfg)
	if err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		halt()
		if err := <-ended; err != nil {
			t.Errorf("run: %v", err)
		}
	})
	t.Cleanup(stop)
	return n, stop
}

// DialEdge returns a connection to the node's edge, which is closed when the test ends.
func DialEdge(t testing.TB, n *node.Node, opts ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// MaintenanceOf returns a maintenance worker for a running node, separate from the node's own.
func MaintenanceOf(n *node.Node, admin *kafka.Admin, router *topology.Router) *maintenance.Worker {
	return maintenance.New(n.MaintenanceConfig(router), admin)
}

// CounterOf returns the sum of a counter over all its attributes.
func CounterOf(t *testing.T, meter *sdkmetric.ManualReader, name string) (total int64) {
	t.Helper()
	var data metricdata.ResourceMetrics
	if err := meter.Collect(t.Context(), &data); err != nil {
		t.Fatal(err)
	}
	for _, scope := range data.ScopeMetrics {
		for _, m := range scope.Metrics {
			if sum, ok := m.Data.(metricdata.Sum[float64]); ok && m.Name == name {
				for _, point := range sum.DataPoints {
					total += int64(point.Value)
				}
			}
		}
	}
	return total
}

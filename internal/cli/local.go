package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// serversFile is the file in the data directory that lists the server addresses of an embedded run while it
// is active. An embedded run is a "run --embedded" process, which starts its own broker and database.
const serversFile = "servers.json"

// useLocalRun points cfg at the servers of the embedded run in the working directory, unless a flag
// specifies other servers or a platform file.
func (f *fileFlags) useLocalRun(app node.Application, cfg *platformfile.Config) {
	if at, ok := f.localRun(app); ok {
		useEmbeddedServers(cfg, at.Kafka, at.Postgres)
	}
}

// localRun returns the addresses of the embedded run in the working directory, and whether the command uses its
// servers.
func (f *fileFlags) localRun(app node.Application) (Addresses, bool) {
	if f.file+f.kafka != "" {
		return Addresses{}, false
	}
	at, ok := LocalRun(app.Name)
	return at, ok && at.Kafka != "" && (f.postgres == "" || f.postgres == at.Postgres)
}

// namesOtherServers reports whether environment variables specify brokers, or a database other than dsn.
func namesOtherServers(dsn string) bool {
	named := os.Getenv(platformfile.EnvPostgresDSN)
	return os.Getenv(platformfile.EnvKafkaBootstrap) != "" || named != "" && named != dsn
}

// stoppedRunDir returns the data directory of a stopped embedded run in the working directory. It
// reports false if there is none, or if environment variables specify other servers.
func stoppedRunDir(app string) (dir string, ok bool) {
	dir = "." + app
	dsn, _ := datadir.RecordedDatabase(dir) // an error is reported when the database is started
	if _, running := runIn(dir); running || namesOtherServers(dsn) {
		return "", false
	}
	return dir, datadir.HasRun(dir)
}

// edgeConfig returns the configuration for commands that call an edge. Without --edge, they use the
// embedded run in the working directory, if there is one.
func edgeConfig(app node.Application) edgecmd.Config {
	return edgecmd.Config{
		App: app.Name, DefaultAddr: platformv1.Default_Edge_Grpc, Nearby: func() (string, error) { return localEdge(app.Name) },
		LocalKey: func(addr string) string {
			at, _ := runIn("." + app.Name)
			return at.KeyFor(addr)
		},
	}
}

// localEdge returns the gRPC address of the embedded run in the working directory, or "" if there
// is none. While the run is starting, it returns an error, because an edge at the default address
// would belong to another platform.
func localEdge(app string) (string, error) {
	at, ok := LocalRun(app)
	if ok && at.GRPC == "" {
		return "", txn.Errorf(errcode.Unavailable,
			"the embedded run in this directory is not ready yet; wait for its ready line, or choose an edge with --edge")
	}
	return at.GRPC, nil
}

// brokersHint returns advice to print when a command fails with err because the brokers are unreachable.
func brokersHint(app string, err error) string {
	if _, ok := errors.AsType[embeddedError](err); ok {
		return "The embedded broker did not respond. Check that the machine is not overloaded and allows connections on loopback."
	}
	if at, ok := LocalRun(app); ok && at.Kafka != "" {
		return fmt.Sprintf("To use the broker of the embedded run in this directory, add --set kafka.bootstrap=%s.", at.Kafka)
	}
	if _, ok := stoppedRunDir(app); ok {
		return fmt.Sprintf("The embedded run in this directory has stopped. Start it again with: %s run --embedded", app)
	}
	return fmt.Sprintf("Are the brokers running? Set another address with kafka.bootstrap in the platform file, --set or %s.\n"+
		"To reach an embedded run, run the command in the directory where you started it, which contains .%s.",
		platformfile.EnvKafkaBootstrap, app)
}

// LocalRun returns the addresses that app's embedded run in the working directory has published so
// far. It reports false if no run is active, or if environment variables specify other servers.
func LocalRun(app string) (at Addresses, ok bool) {
	if at, ok = runIn("." + app); namesOtherServers(at.Postgres) {
		return Addresses{}, false
	}
	return at, ok
}

// runIn is like LocalRun, but takes the data directory and ignores the environment.
func runIn(dir string) (at Addresses, ok bool) {
	raw, err := os.ReadFile(filepath.Join(dir, serversFile))
	if err != nil || json.Unmarshal(raw, &at) != nil {
		return Addresses{}, false
	}
	// A killed run leaves the file behind, but no longer holds the lock.
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR, 0)
	if err != nil {
		return Addresses{}, false
	}
	defer func() { _ = lock.Close() }()
	used := syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) != nil
	if !used {
		return Addresses{}, false
	}
	return at, true
}

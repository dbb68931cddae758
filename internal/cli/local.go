package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// serversFile, in the data directory of an embedded run, has the addresses of its
// servers while it runs.
const serversFile = "servers.json"

// locate makes a command that names no servers, in a folder with an embedded run, one
// about the servers of that run.
func (f *fileFlags) locate(app node.Application, cfg *platformfile.Config) {
	if f.file+f.kafka+f.postgres != "" {
		return
	}
	if at, ok := LocalRun(app.Name); ok && at.Kafka != "" {
		useOwnServers(cfg, at.Kafka, at.Postgres)
	}
}

// resting returns the data directory of the embedded run of the current folder, if there
// is one that does not go on, and no variable names servers.
func resting(app string) (dir string, ok bool) {
	if os.Getenv(platformfile.EnvKafkaBootstrap)+os.Getenv(platformfile.EnvPostgresDSN) != "" {
		return "", false
	}
	if _, running := LocalRun(app); running {
		return "", false
	}
	dir = "." + app
	_, err := os.Stat(filepath.Join(dir, databaseDir))
	return dir, err == nil
}

// edgeConfig is for commands that ask an edge: that of an embedded run in the current
// folder, where none is named.
func edgeConfig(app node.Application) edgecmd.Config {
	return edgecmd.Config{App: app.Name, DefaultAddr: platformv1.Default_Edge_Grpc, Nearby: func() (string, error) { return localEdge(app.Name) }}
}

// localEdge returns where the embedded run of the current folder serves gRPC, "" if
// there is none. While it starts it is an error: whoever serves at the default address
// is another platform's.
func localEdge(app string) (string, error) {
	at, ok := LocalRun(app)
	if ok && at.GRPC == "" {
		return "", txn.Errorf(errcode.Unavailable, "the embedded run in this folder is not ready yet; wait for its ready line, or choose an edge with --edge")
	}
	return at.GRPC, nil
}

// brokersHint says what to do about brokers that do not answer.
func brokersHint(app string) string {
	if at, ok := LocalRun(app); ok && at.Kafka != "" {
		return fmt.Sprintf("To use the broker of the embedded run in this folder, add --kafka %s.", at.Kafka)
	}
	if _, ok := resting(app); ok {
		return fmt.Sprintf("The embedded run in this folder has stopped. Start it again with: %s run --embedded", app)
	}
	return fmt.Sprintf("Are the brokers running? Set another address with --kafka, %s or kafka.bootstrap in the platform file.", platformfile.EnvKafkaBootstrap)
}

// LocalRun returns the addresses of the embedded run of a program that goes on in the
// current folder, those that it has so far. There is none for whom a variable names
// servers.
func LocalRun(app string) (at Addresses, ok bool) {
	if os.Getenv(platformfile.EnvKafkaBootstrap)+os.Getenv(platformfile.EnvPostgresDSN) != "" {
		return Addresses{}, false
	}
	dir := "." + app
	raw, err := os.ReadFile(filepath.Join(dir, serversFile)) //nolint:gosec // the user's own folder
	if err != nil || json.Unmarshal(raw, &at) != nil {
		return Addresses{}, false
	}
	// One that was killed has left the file, and not the lock.
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR, 0) //nolint:gosec // the user's own folder
	if err != nil {
		return Addresses{}, false
	}
	defer func() { _ = lock.Close() }()
	used := syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) != nil //nolint:gosec // a file descriptor
	if !used {
		return Addresses{}, false
	}
	return at, true
}

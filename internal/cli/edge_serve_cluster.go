package cli

import (
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
)

// EnvGossipKeys has the content of a key file for gossip.
const EnvGossipKeys = "RKCY_GOSSIP_KEYS"

// clusterFlags say how a process takes part in the cluster.
type clusterFlags struct {
	off        bool
	listen     string
	join       []string
	keyFile    string
	replicaSet string
	tunnel     peers.TunnelConfig
}

func (f *clusterFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.off, "no-gossip", false, "take no part in the cluster: reads that other processes own go through the log")
	flags.StringVar(&f.listen, "gossip-listen", "127.0.0.1:0",
		"where to hear of other nodes, IP:port, UDP and TCP; port 0 picks a free one.\nAn address that other machines reach needs a key")
	flags.StringSliceVar(&f.join, "join", nil, "gossip address of another node; may be repeated. Without, the platform topic tells who is there")
	flags.StringVar(&f.keyFile, "gossip-key-file", "",
		"keys that encrypt gossip, one a line in base64, the first for what is sent\n(default: the content of "+EnvGossipKeys+"; make one with \"(umask 077; head -c 32 /dev/urandom | base64 > FILE)\")")
	flags.StringVar(&f.tunnel.Listen, "tunnel-listen", "", "where other nodes call this one, IP:port (default: where gossip is heard, at a free port).\nAn address that other machines reach needs the next three")
	flags.StringVar(&f.tunnel.Cert, "tunnel-cert", "", "certificate of the node, PEM, with the DNS name PLATFORM.ENVIRONMENT")
	flags.StringVar(&f.tunnel.Key, "tunnel-key", "", "its private key, PEM")
	flags.StringVar(&f.tunnel.CA, "tunnel-ca", "", "authorities of the certificates of all nodes, PEM")
	flags.StringVar(&f.replicaSet, "replica-set", "default", "name of the group of like nodes that the process is in, as edge/NAME, process/NAME, …")
}

// config reads the keys.
func (f *clusterFlags) config() (peers.Config, error) {
	c := peers.Config{Off: f.off, Listen: f.listen, Join: f.join, ReplicaSet: f.replicaSet, Tunnel: f.tunnel}
	if f.off {
		return c, nil
	}
	raw := []byte(os.Getenv(EnvGossipKeys))
	if f.keyFile != "" {
		var err error
		if raw, err = os.ReadFile(f.keyFile); err != nil {
			return c, usagef("--gossip-key-file: %w", err)
		}
	}
	if len(raw) == 0 {
		return c, nil
	}
	var err error
	c.Keys, err = cluster.ParseKeys(raw)
	return c, err
}

// args are the flags of a child with a role. A port can be given to one child
// only, which is the edge.
func (f *clusterFlags) args(role string) []string {
	if f.off {
		return []string{"--no-gossip"}
	}
	own := func(listen string) string {
		if host, _, err := net.SplitHostPort(listen); err == nil && role != roleEdge {
			return net.JoinHostPort(host, "0")
		}
		return listen
	}
	args := []string{"--gossip-listen", own(f.listen), "--replica-set", f.replicaSet}
	for _, a := range [][2]string{
		{"--tunnel-listen", own(f.tunnel.Listen)}, {"--tunnel-cert", f.tunnel.Cert}, {"--tunnel-key", f.tunnel.Key}, {"--tunnel-ca", f.tunnel.CA},
		{"--gossip-key-file", f.keyFile},
	} {
		if a[1] != "" {
			args = append(args, a[:]...)
		}
	}
	for _, addr := range f.join {
		args = append(args, "--join", addr)
	}
	return args
}

// storeFlags say where an edge keeps results.
type storeFlags struct {
	dir, bytes string
	age        time.Duration
}

func (f *storeFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.dir, "store-dir", "", "folder where the edge keeps how transactions ended, across restarts; one process uses it at a time\n(default: in memory only)")
	flags.StringVar(&f.bytes, "store-bytes", "64MiB", "how much it keeps there; when there is more, the oldest goes")
	flags.DurationVar(&f.age, "store-age", time.Hour, "how long it keeps it")
}

func (f *storeFlags) config() (resultcache.StoreConfig, error) {
	if f.bytes == "" { // of a role that has no store
		return resultcache.StoreConfig{}, nil
	}
	size, err := quantity.ParseSize(f.bytes)
	if err != nil {
		return resultcache.StoreConfig{}, usagef("--store-bytes: %w", err)
	}
	return resultcache.StoreConfig{Dir: f.dir, MaxBytes: size, MaxAge: f.age}, nil
}

// args are the flags of a child that is an edge.
func (f *storeFlags) args() []string {
	if f.dir == "" {
		return nil
	}
	return []string{"--store-dir", f.dir, "--store-bytes", f.bytes, "--store-age", f.age.String()}
}

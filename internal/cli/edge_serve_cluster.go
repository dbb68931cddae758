package cli

import (
	"net"
	"os"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
)

// EnvGossipKeys is the environment variable that holds the gossip keys, in the format of
// --gossip-key-file.
const EnvGossipKeys = "RKCY_GOSSIP_KEYS"

// clusterFlags configure gossip and the tunnel between nodes.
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
	flags.BoolVar(&f.off, "no-gossip", false, "disable gossip, the protocol by which processes find each other; "+
		"all reads and messages for other processes then go through Kafka")
	flags.StringVar(&f.listen, "gossip-listen", "127.0.0.1:0",
		"IP:port to listen on (UDP and TCP) for gossip, the protocol by which processes find each other; "+
			"port 0 picks a free port.\nA non-loopback address requires a gossip key (see --gossip-key-file)")
	flags.StringSliceVar(&f.join, "join", nil, "gossip address of another process whose cluster this process should "+
		"join (repeatable; default: find the other processes through the platform's Kafka topic)")
	flags.StringVar(&f.keyFile, "gossip-key-file", "",
		"file with the keys that encrypt gossip between processes, in base64, one per line; "+
			"outgoing messages use the first key\n(default: the value of "+EnvGossipKeys+
			"; create a key file with \"(umask 077; head -c 32 /dev/urandom | base64 > FILE)\")")
	flags.StringVar(&f.tunnel.Listen, "tunnel-listen", "",
		"IP:port to listen on for direct gRPC calls from the platform's other processes (default: a free port on the "+
			"IP address of --gossip-listen).\nA non-loopback address requires --tunnel-cert, --tunnel-key and --tunnel-ca")
	flags.StringVar(&f.tunnel.Cert, "tunnel-cert", "", "PEM file with the TLS certificate for direct calls between processes; "+
		"it must be valid for the DNS name PLATFORM.ENVIRONMENT, formed from the platform's name and environment")
	flags.StringVar(&f.tunnel.Key, "tunnel-key", "", "PEM file with the private key of --tunnel-cert")
	flags.StringVar(&f.tunnel.CA, "tunnel-ca", "", "PEM file with the CA certificates used to verify the --tunnel-cert of other processes")
	flags.StringVar(&f.replicaSet, "replica-set", "default", "name of the group of interchangeable processes that "+
		"this process belongs to; \"status --nodes\" shows it after the role, such as edge/NAME or process/NAME")
}

// config returns the cluster configuration, with the gossip keys loaded.
func (f *clusterFlags) config() (peers.Config, error) {
	c := peers.Config{Off: f.off, Listen: f.listen, Join: f.join, ReplicaSet: f.replicaSet, Tunnel: f.tunnel}
	if f.off {
		return c, nil
	}
	raw := []byte(os.Getenv(EnvGossipKeys))
	if f.keyFile != "" {
		var err error
		if raw, err = reload.ReadText(f.keyFile); err != nil {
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

// args returns the gossip and tunnel flags for the child process of a role. Only one process can listen on a
// given port, so the edge gets any port that the user specified, and the other roles pick free ports.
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
		{"--tunnel-listen", own(f.tunnel.Listen)}, {"--tunnel-cert", f.tunnel.Cert}, {"--tunnel-key", f.tunnel.Key},
		{"--tunnel-ca", f.tunnel.CA},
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

package peers

import (
	"cmp"
	"errors"
	"net"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
)

// Config configures a node's membership in the cluster of its platform. The zero value forms a
// cluster with the nodes on the same machine.
type Config struct {
	// Off disables gossip and the tunnel. Other nodes then do not see this node, and this node
	// reads instances owned by other processors through the log.
	Off bool
	// Listen is the gossip address; see cluster.Config.
	Listen string
	// Join lists gossip addresses to join in addition to those in the platform topic. They need not
	// be reachable yet.
	Join []string
	// Keys encrypt the gossip; see cluster.Config.
	Keys [][]byte
	// ReplicaSet names the node's replica set within each of its roles. With the default,
	// "default", an edge belongs to edge/default.
	ReplicaSet string
	// Tunnel configures calls between nodes.
	Tunnel TunnelConfig
}

// TunnelConfig configures calls between nodes; see tunnel.Config.
type TunnelConfig struct {
	// Listen is the address on which the node accepts calls. The default is a free port on the
	// gossip host.
	Listen string
	// Cert is the PEM file of the node's certificate.
	Cert string
	// Key is the PEM file of the certificate's private key.
	Key string
	// CA is the PEM file of the authorities that sign the certificates of all nodes.
	CA string
}

// roleSeparator joins the roles of a node in cluster.Node.Role.
const roleSeparator = ","

// Validate reports every error in the configuration, without opening a port.
func (c Config) Validate() error {
	if c.Off {
		return nil
	}
	probe := c.gossip("platform", []string{"edge"})
	probe.Join = c.Join
	return errors.Join(probe.WithDefaults().Validate(), c.tunnel("platform").WithDefaults().Validate())
}

func (c Config) gossip(label string, roles []string) cluster.Config {
	out := cluster.Config{Label: label, Listen: c.Listen, Keys: c.Keys, Role: strings.Join(roles, roleSeparator)}
	for _, role := range roles {
		out.ReplicaSets = append(out.ReplicaSets, role+"/"+cmp.Or(c.ReplicaSet, "default"))
	}
	return out
}

func (c Config) tunnel(platform string) tunnel.Config {
	out := tunnel.Config{Name: platform, Listen: c.Tunnel.Listen, CertFile: c.Tunnel.Cert, KeyFile: c.Tunnel.Key, CAFile: c.Tunnel.CA}
	if host, _, err := net.SplitHostPort(c.Listen); out.Listen == "" && err == nil {
		out.Listen = net.JoinHostPort(host, "0")
	}
	return out
}

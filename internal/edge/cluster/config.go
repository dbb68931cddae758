package cluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"
)

// Config configures a Cluster.
type Config struct {
	// Label identifies the platform and environment. Nodes with a different label are rejected.
	Label string
	// ID identifies this node. The default, a random UUID, suits any process.
	ID string
	// Role is the node's function, such as "edge".
	Role string
	// ReplicaSets lists the groups of equivalent nodes that this node belongs to, each as
	// role/name.
	ReplicaSets []string
	// Tunnel is the host:port at which other nodes reach this node's internal services. It may be
	// empty.
	Tunnel string
	// HTTP is the host:port at which clients reach the HTTP API. It may be empty.
	HTTP string
	// GRPC is the host:port at which clients reach the gRPC API. It may be empty.
	GRPC string
	// Listen is the gossip address, as IP:port, for both UDP and TCP. Port 0 picks a free port.
	// Default 127.0.0.1:0.
	Listen string
	// Join lists the gossip addresses of other nodes. Reaching one of them is enough.
	Join []string
	// Keys encrypt the gossip. The first key encrypts outgoing messages, and any key may decrypt
	// incoming ones. Without keys, Listen must be a loopback address.
	Keys   [][]byte
	Logger *slog.Logger

	// probeInterval is the interval between failure-detection probes. Default 1 s.
	probeInterval time.Duration
	cutOff        bool // see Cluster.SetCutOff
}

// WithDefaults returns the configuration with defaults in place of zero values.
func (c Config) WithDefaults() Config {
	c.ID = cmp.Or(c.ID, uuid.NewString())
	c.Listen = cmp.Or(c.Listen, "127.0.0.1:0")
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.probeInterval = cmp.Or(c.probeInterval, time.Second)
	return c
}

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	if c.Label == "" || c.Role == "" {
		errs = append(errs, errors.New("label and role are required"))
	}
	if len(c.Label) > memberlist.LabelMaxSize {
		errs = append(errs, fmt.Errorf("the label has %d bytes; at most %d are allowed", len(c.Label), memberlist.LabelMaxSize))
	}
	host, _, err := splitAddr(c.Listen)
	switch ip := net.ParseIP(host); {
	case err != nil:
		errs = append(errs, fmt.Errorf("listen: %w", err))
	case ip == nil:
		errs = append(errs, fmt.Errorf("listen: %q is not an IP address", host))
	case ip.IsUnspecified():
		errs = append(errs,
			fmt.Errorf("listen: %s is a wildcard address; use an address at which other nodes can reach this machine", host))
	case len(c.Keys) == 0 && !ip.IsLoopback():
		errs = append(errs, fmt.Errorf("listen: %s is not a loopback address, so a gossip key is required", host))
	}
	for _, addr := range c.Join {
		if _, port, err := splitAddr(addr); err != nil || port == 0 {
			errs = append(errs, fmt.Errorf("join: %q is not host:port", addr))
		}
	}
	for i, key := range c.Keys {
		if err := memberlist.ValidateKey(key); err != nil {
			errs = append(errs, fmt.Errorf("key %d: %w", i+1, err))
		}
	}
	if m, err := parseMeta(c.meta(false)); err != nil && m.Role != "" {
		errs = append(errs, fmt.Errorf("other nodes would reject this node: %w", err))
	}
	if n := len(c.meta(true)); n > memberlist.MetaMaxSize {
		errs = append(errs, fmt.Errorf("role, replica sets and tunnel address take %d bytes; at most %d are allowed",
			n, memberlist.MetaMaxSize))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	return nil
}

// meta is the metadata that memberlist distributes along with a node's name.
type meta struct {
	Role        string   `json:"r"`
	ReplicaSets []string `json:"s,omitempty"`
	Tunnel      string   `json:"t,omitempty"`
	HTTP        string   `json:"h,omitempty"`
	GRPC        string   `json:"g,omitempty"`
	CutOff      bool     `json:"c,omitempty"`
	// Leaving is set before a graceful shutdown. Memberlist's events do not distinguish a node that
	// left from a failed one (its Node.State is shadowed by another field).
	Leaving bool `json:"l,omitempty"`
}

func (c Config) meta(leaving bool) []byte {
	m := meta{Role: c.Role, ReplicaSets: c.ReplicaSets, Tunnel: c.Tunnel, HTTP: c.HTTP, GRPC: c.GRPC, CutOff: c.cutOff, Leaving: leaving}
	raw, _ := json.Marshal(m) // cannot fail: meta holds only strings and bools
	return raw
}

// check rejects metadata that a correctly configured node would never send.
func (m meta) check() error {
	if m.Role == "" || len(m.Role) > 64 {
		return errors.New("role must be 1 to 64 bytes long")
	}
	for _, addr := range []string{m.Tunnel, m.HTTP, m.GRPC} {
		if addr == "" {
			continue
		}
		if _, port, err := splitAddr(addr); err != nil || port == 0 {
			return fmt.Errorf("address %q is not host:port", addr)
		}
	}
	return nil
}

// parseMeta decodes and validates a node's metadata.
func parseMeta(raw []byte) (m meta, err error) {
	if err := json.Unmarshal(raw, &m); err != nil {
		return meta{}, fmt.Errorf("invalid node metadata: %w", err)
	}
	return m, m.check()
}

func splitAddr(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, fmt.Errorf("%q is not host:port", addr)
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("%q has no valid port; use a number up to 65535", addr)
	}
	return host, int(n), nil
}

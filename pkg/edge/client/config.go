package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
)

// Config configures a Client. The zero value of a field means its default.
type Config struct {
	// Addrs are edges, as host:port: their gRPC addresses, or with WebSocket or HTTP
	// their HTTP addresses. One is used at a time, and the next one when it is lost.
	Addrs []string
	// WebSocket sends all requests over one WebSocket, HTTP each by itself, for networks
	// that let nothing else through. Both take HTTP addresses.
	WebSocket, HTTP bool
	// Gather is how long a request may wait for others, to be sent with them as one
	// batch; 0: requests are sent as they come. A batch has GatherItems at most, default
	// 100. Each of them has an effect, or none, by itself.
	Gather      time.Duration
	GatherItems int
	// TLS encrypts connections, where set.
	TLS *tls.Config
	// Token returns what to show as "Authorization: Bearer …", and APIKey is shown as
	// x-api-key; a WebSocket shows it when it is opened.
	Token  func() (string, error)
	APIKey string
	// Timeout is for requests whose context has no deadline. Default 30 s.
	Timeout time.Duration
	// Attempts is how often a request is sent at most, and a stream opened without
	// anything new coming of it. Default 8.
	Attempts int
	// Backoff is the pause before the second attempt. It doubles up to MaxBackoff, is
	// never shorter than what an edge asks for, and varies, so that many clients do
	// not come at once. Defaults 100 ms, 5 s.
	Backoff, MaxBackoff time.Duration
	// AskOwners makes Read ask the nodes that own the instances, which spares the edge a
	// hop: every node has to be reachable for the client. Where one is not, or has no
	// edge, an edge asks it.
	AskOwners bool
	// KeepAlive is how long a connection may be silent, with requests on it, before it
	// is tried whether the edge is there; it is lost after as long without an answer.
	// gRPC does so after 10 s at the earliest. Default 30 s.
	KeepAlive time.Duration
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.Timeout == 0 {
		c.Timeout = protocol.DefaultTimeout
	}
	if c.Attempts == 0 {
		c.Attempts = 8
	}
	if c.Backoff == 0 {
		c.Backoff = 100 * time.Millisecond
	}
	if c.MaxBackoff == 0 {
		c.MaxBackoff = 5 * time.Second
	}
	if c.GatherItems == 0 {
		c.GatherItems = 100
	}
	if c.KeepAlive == 0 {
		c.KeepAlive = 30 * time.Second
	}
	return c
}

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	if len(c.Addrs) == 0 {
		faults = append(faults, errors.New("no address of an edge is given"))
	}
	for _, a := range c.Addrs {
		if _, _, err := net.SplitHostPort(a); err != nil {
			faults = append(faults, fmt.Errorf("the address %q is not host:port", a))
		}
	}
	if c.Timeout < 0 || c.Attempts < 0 || c.Backoff < 0 || c.MaxBackoff < 0 || c.KeepAlive < 0 || c.Gather < 0 || c.GatherItems < 0 {
		faults = append(faults, errors.New("a limit is negative"))
	}
	if c.WebSocket && c.HTTP {
		faults = append(faults, errors.New("WebSocket and HTTP are two ways; choose one"))
	}
	return errors.Join(faults...)
}

package tunnel

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config configures both ends of a tunnel.
type Config struct {
	// Listen is where other nodes call, as IP:port; port 0 picks a free one.
	// Default 127.0.0.1:0.
	Listen string
	// Name is that of the platform and its environment, as in rpg.dev. With TLS the
	// certificates of all nodes have it as a DNS name, which is what a node is
	// known by: those of another platform are refused.
	Name string
	// CertFile, KeyFile and CAFile, all or none of them, are the node's own
	// certificate and the authorities that sign those of all nodes, as PEM. They
	// are read again when they change. Without, Listen must be a loopback address,
	// and only nodes on loopback are called.
	CertFile, KeyFile, CAFile string
	// MaxInFlight is how many calls are answered at once. Default 1024.
	MaxInFlight int
	// MaxAnswerBytes bounds the instances that one Read of the client takes in.
	// Default 64 MiB.
	MaxAnswerBytes int
	// Drain is how long a server that ends waits for its calls. Default 2 s.
	Drain  time.Duration
	Logger *slog.Logger
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.Listen == "" {
		c.Listen = "127.0.0.1:0"
	}
	if c.MaxInFlight == 0 {
		c.MaxInFlight = 1024
	}
	if c.MaxAnswerBytes == 0 {
		c.MaxAnswerBytes = 64 << 20
	}
	if c.Drain == 0 {
		c.Drain = 2 * time.Second
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// secured reports whether there is TLS.
func (c Config) secured() bool { return c.CertFile != "" }

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	files := 0
	for _, f := range []string{c.CertFile, c.KeyFile, c.CAFile} {
		if f != "" {
			files++
		}
	}
	if files != 0 && files != 3 {
		faults = append(faults, errors.New("certificate, key and authorities belong together, and one is missing"))
	}
	if c.Name == "" {
		faults = append(faults, errors.New("a name is needed"))
	}
	if c.MaxInFlight < 0 || c.MaxAnswerBytes < 0 || c.Drain < 0 {
		faults = append(faults, errors.New("a limit is negative"))
	}
	host, _, err := net.SplitHostPort(c.Listen)
	switch ip := net.ParseIP(host); {
	case err != nil || ip == nil:
		faults = append(faults, fmt.Errorf("listen: %q is not IP:port", c.Listen))
	case ip.IsUnspecified():
		faults = append(faults, fmt.Errorf("listen: %s is no address that others could be told; name that by which they reach this machine", host))
	case files == 0 && !ip.IsLoopback():
		faults = append(faults, fmt.Errorf("listen: %s is reached from other machines, which needs a certificate, its key, and the authorities of the others'", host))
	}
	if err := errors.Join(faults...); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "tunnel: %w", err)
	}
	return nil
}

// onLoopback reports whether an address is on this machine.
func onLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && ip != nil && ip.IsLoopback()
}

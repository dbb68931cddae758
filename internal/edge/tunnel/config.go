package tunnel

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"
)

// Config configures both ends of a tunnel.
type Config struct {
	// Listen is the server's address, as IP:port. Port 0 picks a free port. Default 127.0.0.1:0.
	Listen string
	// Name identifies the platform and environment, as in rpg.dev. With TLS, every node's
	// certificate must include it as a DNS name, which keeps out nodes of other platforms.
	Name string
	// CertFile, KeyFile and CAFile are PEM files with the node's certificate, its private key, and
	// the CAs that sign all node certificates. Set all three or none. They are reloaded when they
	// change. Without them, Listen must be a loopback address and the client calls only loopback
	// addresses.
	CertFile, KeyFile, CAFile string
	// MaxInFlight limits the calls served concurrently. Default 1024.
	MaxInFlight int
	// MaxAnswerBytes limits the total size of the response to one Client.Read. Default 64 MiB.
	MaxAnswerBytes int
	// Drain is the time that a stopping server waits for calls in flight. Default 2 s.
	Drain  time.Duration
	Logger *slog.Logger
}

// WithDefaults returns the configuration with defaults in place of zero values.
func (c Config) WithDefaults() Config {
	c.Listen = cmp.Or(c.Listen, "127.0.0.1:0")
	c.MaxInFlight = cmp.Or(c.MaxInFlight, 1024)
	c.MaxAnswerBytes = cmp.Or(c.MaxAnswerBytes, 64<<20)
	c.Drain = cmp.Or(c.Drain, 2*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

// secured reports whether TLS is configured.
func (c Config) secured() bool { return c.CertFile != "" }

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	if (c.KeyFile != "") != c.secured() || (c.CAFile != "") != c.secured() {
		errs = append(errs, errors.New("the certificate, key and CA files must be set together"))
	}
	if c.Name == "" {
		errs = append(errs, errors.New("a name is required; set Name"))
	}
	if c.MaxInFlight < 0 || c.MaxAnswerBytes < 0 || c.Drain < 0 {
		errs = append(errs, errors.New("MaxInFlight, MaxAnswerBytes and Drain must not be negative"))
	}
	host, _, err := net.SplitHostPort(c.Listen)
	switch ip := net.ParseIP(host); {
	case err != nil || ip == nil:
		errs = append(errs, fmt.Errorf("listen: %q is not IP:port", c.Listen))
	case ip.IsUnspecified():
		errs = append(errs,
			fmt.Errorf("listen: %s is a wildcard address; use an address at which other nodes can reach this machine", host))
	case !c.secured() && !ip.IsLoopback():
		errs = append(errs, fmt.Errorf("listen: %s is not a loopback address, so certificate, key and CA files are required", host))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("tunnel: %w", err)
	}
	return nil
}

// onLoopback reports whether addr is a loopback IP address with a port.
func onLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && ip != nil && ip.IsLoopback()
}

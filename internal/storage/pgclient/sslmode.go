package pgclient

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// CheckSSLMode returns an error if a connection to another machine could fall back to plaintext, although neither the
// DSN nor PGSSLMODE asks for that. It ignores the other faults of a DSN.
func CheckSSLMode(dsn string) error {
	cfg, err := pgconn.ParseConfig(dsn)
	if err != nil || parametersOf(dsn)["sslmode"]+os.Getenv("PGSSLMODE") != "" {
		return nil //nolint:nilerr // ParseDSN reports it
	}
	// A service file or another parameter can set the mode too. Only the default, prefer, follows an attempt with TLS by
	// one without.
	attempts := slices.Concat([]*pgconn.FallbackConfig{{Host: cfg.Host, TLSConfig: cfg.TLSConfig}}, cfg.Fallbacks)
	for i, next := range attempts[1:] {
		fallsBack := attempts[i].TLSConfig != nil && next.TLSConfig == nil && attempts[i].Host == next.Host
		if fallsBack && !isLoopback(next.Host) {
			return fmt.Errorf("DSN %s: %s is not a loopback address, and the connection could silently fall back to plaintext; "+
				"add sslmode=verify-full, or sslmode=disable if you trust the network", Redact(dsn), next.Host)
		}
	}
	return nil
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && address.IsLoopback()
}

// WithDefaultSSLMode returns a DSN that means the same as dsn, and passes CheckSSLMode. It is for the DSNs that were
// stored before that check existed.
func WithDefaultSSLMode(dsn string) string {
	switch m := urlQuery.FindStringSubmatch(dsn); {
	case CheckSSLMode(dsn) == nil:
		return dsn
	case m == nil:
		return dsn + " sslmode=prefer"
	case m[1] == "":
		return strings.TrimSuffix(dsn, "?") + "?sslmode=prefer"
	}
	return strings.TrimSuffix(dsn, "&") + "&sslmode=prefer"
}

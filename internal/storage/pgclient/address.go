package pgclient

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// PasswordFile is a DSN parameter, in addition to libpq's, that names a file containing only the
// password.
const PasswordFile = "password_file"

// ParseDSN parses a DSN. The files that it names are reread for each new connection, so passwords,
// certificates and CAs can be rotated without a restart. The connections also work through a pooler
// in transaction mode.
func ParseDSN(dsn string) (*pgxpool.Config, error) {
	if dsn == "" {
		return nil, errors.New("DSN is empty; want postgres://user:password@host:port/name")
	}
	cfg, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, fmt.Errorf("DSN %s: %s", Redact(dsn), Redact(reason(err)))
	}
	if err := CheckSSLMode(dsn); err != nil {
		return nil, err
	}
	if err := readPassword(cfg.ConnConfig); err != nil {
		return nil, fmt.Errorf("DSN %s: %w", Redact(dsn), err)
	}
	cfg.ConnConfig.RuntimeParams["client_encoding"] = "UTF8" // Go's strings; poolers forward this parameter
	cfg.ConnConfig.BuildFrontend = newFrontend
	if cfg.ConnConfig.ValidateConnect == nil {
		// Reject standbys, whose rows may be stale. After a failover, the former primary may come
		// back as a standby at the same address.
		cfg.ConnConfig.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsPrimary
	}
	cfg.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		now, err := pgx.ParseConfig(dsn)
		if err != nil {
			return fmt.Errorf("DSN %s: %s", Redact(dsn), Redact(reason(err)))
		}
		if err := readPassword(now); err != nil {
			return err
		}
		// Each TLS configuration belongs to a host, so replace them together.
		c.Host, c.Port, c.TLSConfig, c.Fallbacks, c.Password = now.Host, now.Port, now.TLSConfig, now.Fallbacks, now.Password
		return nil
	}
	adaptToPooler(cfg)
	return cfg, nil
}

// readPassword reads the password from the DSN's password_file, if there is one. It takes
// precedence over any other password.
func readPassword(c *pgx.ConnConfig) error {
	path, named := c.RuntimeParams[PasswordFile]
	if !named {
		return nil
	}
	delete(c.RuntimeParams, PasswordFile) // not a server parameter
	raw, err := reload.ReadText(path)
	if err != nil {
		return fmt.Errorf("%s: %w", PasswordFile, err)
	}
	c.Password = strings.TrimRight(string(raw), "\r\n")
	if c.Password == "" {
		return fmt.Errorf("%s: %s is empty; it must contain the password", PasswordFile, path)
	}
	return nil
}

// reason returns the innermost error message, without the copy of the DSN that the driver prepends.
func reason(err error) string {
	text := err.Error()
	for inner := errors.Unwrap(err); inner != nil; inner = errors.Unwrap(inner) {
		text = inner.Error()
	}
	return text
}

var (
	passwordURL   = regexp.MustCompile(`(?i)(://[^/@:]*:).*@`)
	passwordQuery = regexp.MustCompile(`(?i)((?:ssl)?password=)[^&\s]*`)
	passwordWords = regexp.MustCompile(`(?i)((?:ssl)?password\s*=\s*)('(?:[^'\\]|\\.)*'?|(?:[^\s'\\]|\\.)+)`)
)

// Redact returns dsn with its passwords hidden. It also works on malformed DSNs.
func Redact(dsn string) string {
	dsn = passwordURL.ReplaceAllString(dsn, "${1}***@")
	dsn = passwordWords.ReplaceAllString(dsn, "${1}***")
	return passwordQuery.ReplaceAllString(dsn, "${1}***")
}

package pgclient

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

var (
	urlQuery     = regexp.MustCompile(`^postgres(?:ql)?://(?:[^@/]*@)?[^?]*\??(.*)$`)
	keywordValue = regexp.MustCompile(`(?s)([^\s=]+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s\\]|\\.)*))`)
	escaped      = regexp.MustCompile(`(?s)\\(.)`)
)

// parametersOf returns the named parameters of a valid DSN. It parses the DSN itself, because pgx does
// not expose the parameters that it converts to a TLS configuration.
func parametersOf(dsn string) map[string]string {
	found := map[string]string{}
	if m := urlQuery.FindStringSubmatch(dsn); m != nil {
		for pair := range strings.SplitSeq(m[1], "&") {
			key, value, _ := strings.Cut(pair, "=")
			found[key], _ = url.PathUnescape(value) // ParseDSN has rejected invalid escapes
		}
		return found
	}
	for _, m := range keywordValue.FindAllStringSubmatch(dsn, -1) {
		found[m[1]] = escaped.ReplaceAllString(m[2]+m[3], "$1")
	}
	return found
}

// TLSFiles returns the client certificate and the CA file of a valid DSN, but not the key, which may be encrypted.
func TLSFiles(dsn string) reload.TLSFiles {
	given := parametersOf(dsn)
	files := reload.TLSFiles{Cert: cmp.Or(given["sslcert"], os.Getenv("PGSSLCERT"))}
	if ca := cmp.Or(given["sslrootcert"], os.Getenv("PGSSLROOTCERT")); ca != "system" {
		files.CA = ca
	}
	return files
}

// libpqConnection is a DSN in the form that PostgreSQL's own programs accept.
type libpqConnection struct {
	// conninfo has neither secrets nor parameters that only our driver knows.
	conninfo string
	// env holds additional environment variables, including the password.
	env []string
	// sslPassword is the passphrase of the client key, for which libpq has no environment variable.
	sslPassword string
}

func libpqConnectionOf(dsn string) (libpqConnection, error) {
	pool, err := ParseDSN(dsn)
	if err != nil {
		return libpqConnection{}, err
	}
	c, given := pool.ConnConfig, parametersOf(dsn)
	var hosts, ports []string
	for _, f := range append([]*pgconn.FallbackConfig{{Host: c.Host, Port: c.Port}}, c.Fallbacks...) {
		// The driver lists a host once for each TLS setting that it tries.
		if n, port := len(hosts), strconv.Itoa(int(f.Port)); n == 0 || hosts[n-1] != f.Host || ports[n-1] != port {
			hosts, ports = append(hosts, f.Host), append(ports, port)
		}
	}
	params := map[string]string{
		"host": strings.Join(hosts, ","), "port": strings.Join(ports, ","), "user": c.User, "dbname": c.Database,
		"target_session_attrs": "primary", "connect_timeout": "30", "options": c.RuntimeParams["options"],
	}
	if role := c.RuntimeParams["role"]; role != "" { // this role must own the restored tables
		params["options"] += " -c role=" + strings.NewReplacer(`\`, `\\`, " ", `\ `).Replace(role)
	}
	for _, key := range []string{
		"sslmode", "sslcert", "sslkey", "sslrootcert", "sslcertmode", "sslnegotiation", "sslsni",
		"channel_binding", "require_auth", "krbsrvname", "service", "target_session_attrs", "connect_timeout",
	} {
		if given[key] != "" {
			params[key] = given[key]
		}
	}
	if given["ssl"] == "true" && given["sslmode"] == "" { // the spelling of JDBC, which a URL may use
		params["sslmode"] = "require"
	}
	// Without a CA file, pgx trusts the system's root CAs, but libpq does not.
	if strings.HasPrefix(cmp.Or(given["sslmode"], os.Getenv("PGSSLMODE")), "verify-") && c.TLSConfig != nil && c.TLSConfig.RootCAs == nil {
		params["sslrootcert"] = systemRoots()
	}
	out := libpqConnection{env: []string{"PGPASSWORD=" + c.Password}, sslPassword: given["sslpassword"]}
	if file := given["servicefile"]; file != "" {
		out.env = append(out.env, "PGSERVICEFILE="+file)
	}
	if out.sslPassword != "" && params["service"]+os.Getenv("PGSERVICE") != "" {
		return libpqConnection{}, errors.New("a DSN that uses a service cannot pass its sslpassword to another program; " +
			"move that parameter to the service file")
	}
	for _, key := range slices.Sorted(maps.Keys(params)) {
		if params[key] != "" {
			out.conninfo += fmt.Sprintf("%s='%s' ", key, strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(params[key]))
		}
	}
	return out, nil
}

// systemRoots returns a value of sslrootcert that selects the system's root CAs. It prefers a file,
// because libpq accepts "system" only since version 16.
func systemRoots() string {
	for _, file := range []string{
		os.Getenv("SSL_CERT_FILE"), "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
		"/etc/ssl/cert.pem",
	} {
		if _, err := os.Stat(file); err == nil { //nolint:gosec // the operator has chosen the file
			return file
		}
	}
	return "system"
}

// RunProgram runs one of PostgreSQL's client programs on a database. It keeps secrets out of the
// arguments, which other users can read.
func RunProgram(ctx context.Context, dsn, path string, args ...string) error {
	c, err := libpqConnectionOf(dsn)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, path, append([]string{"--no-password", "--dbname", c.conninfo}, args...)...)
	cmd.Env = append(os.Environ(), c.env...)
	if c.sslPassword != "" {
		file, err := os.CreateTemp("", "pg_service-*.conf")
		if err != nil {
			return err
		}
		defer func() { _ = os.Remove(file.Name()) }()
		_, err = fmt.Fprintf(file, "[rkcy]\nsslpassword=%s\n", c.sslPassword)
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		cmd.Env = append(cmd.Env, "PGSERVICEFILE="+file.Name(), "PGSERVICE=rkcy")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", path, errors.Join(ctx.Err(), err), bytes.TrimSpace(out))
	}
	return nil
}

package pgclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// pooledKey marks a connection to a pooler in pgconn.PgConn.CustomData.
	pooledKey = "rkcy.pooled"
	// StatementCacheSize is the number of statements whose descriptions each connection caches.
	StatementCacheSize = 512
	// spareTimeout limits the wait for a second server connection of a pooler.
	spareTimeout = 5 * time.Second
)

// errIgnoredParameter means that a pooler accepted a startup parameter, but did not pass it on.
var errIgnoredParameter = errors.New("the connection pooler ignores a parameter of the DSN")

// adaptToPooler makes the connections of cfg work both directly and through a pooler that may run
// each transaction in another server session.
//
// Prepared statements belong to a session, so only unnamed statements are safe behind a pooler. The
// server plans these for every execution, which doubles its work for small reads and writes. A pool
// therefore prepares statements until one of its connections turns out to go through a pooler. It
// discards that connection before its first use, and opens all later connections with unnamed
// statements. Connections outside a pool never prepare statements.
func adaptToPooler(cfg *pgxpool.Config) {
	c := cfg.ConnConfig
	var unnamed atomic.Bool
	// A DSN can disable prepared statements, but the replacement mode is always cache_describe:
	// describe_exec is unsafe behind a pooler, and the other modes do not know the types of the
	// parameters.
	unnamed.Store(c.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement || c.StatementCacheCapacity <= 0)
	c.DefaultQueryExecMode, c.DescriptionCacheCapacity = pgx.QueryExecModeCacheDescribe, StatementCacheSize
	// PgBouncer lets a client without an application_name inherit that of the session's previous
	// client.
	c.RuntimeParams["application_name"] = cmp.Or(c.RuntimeParams["application_name"], "rocketcycle")

	validate, before, parameters := c.ValidateConnect, cfg.BeforeConnect, startupParameters(c.RuntimeParams)
	c.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := detectPooler(ctx, conn, parameters); err != nil {
			return err
		}
		return validate(ctx, conn)
	}
	cfg.BeforeConnect = func(ctx context.Context, c *pgx.ConnConfig) error {
		if !unnamed.Load() {
			c.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
		}
		return before(ctx, c)
	}
	cfg.PrepareConn = func(_ context.Context, conn *pgx.Conn) (usable bool, _ error) {
		if !IsPooled(conn) {
			return true, nil
		}
		unnamed.Store(true)
		return conn.Config().DefaultQueryExecMode == pgx.QueryExecModeCacheDescribe, nil
	}
}

// detectPooler marks a new connection if it leads to a pooler, and then checks that the startup
// parameters have taken effect. A pooler routes cancel requests itself, so the process ID that it
// announces is not that of a server process.
func detectPooler(ctx context.Context, conn *pgconn.PgConn, parameters map[string]string) error {
	pid, err := QueryText(ctx, conn, "SELECT pg_backend_pid()")
	if err != nil || pid == strconv.FormatUint(uint64(conn.PID()), 10) {
		return err
	}
	conn.CustomData()[pooledKey] = true
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		// set_config returns the value in its canonical form.
		r := conn.ExecParams(ctx, "SELECT current_setting($1, true), set_config($1, $2, true)",
			[][]byte{[]byte(name), []byte(parameters[name])}, nil, nil, nil).Read()
		if r.Err != nil {
			return r.Err
		}
		if have, want := string(r.Rows[0][0]), string(r.Rows[0][1]); have != want {
			return fmt.Errorf("%w: %s is %q instead of %q", errIgnoredParameter, name, have, want)
		}
	}
	return nil
}

// IsPooled reports whether conn, which must be configured by ParseDSN, leads to a pooler.
func IsPooled(conn *pgx.Conn) bool { return conn.PgConn().CustomData()[pooledKey] != nil }

// QueryText runs a query with the simple protocol, and returns the first column of its only row.
func QueryText(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}

var (
	// optionSetting matches a setting in the startup parameter "options".
	optionSetting = regexp.MustCompile(`(?:^|\s)(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)`)
	optionEscape  = regexp.MustCompile(`\\(.)`)
)

// startupParameters returns the server settings that a DSN asks for. It omits application_name,
// which poolers may extend.
func startupParameters(runtime map[string]string) map[string]string {
	out := map[string]string{}
	for _, m := range optionSetting.FindAllStringSubmatch(runtime["options"], -1) {
		out[strings.ReplaceAll(m[1], "-", "_")] = optionEscape.ReplaceAllString(m[2], "$1")
	}
	maps.Copy(out, runtime)
	delete(out, "options")
	delete(out, "application_name")
	return out
}

// CheckSpare returns an error if a pooler has no server connection besides the one that tx holds.
func CheckSpare(ctx context.Context, pool *pgxpool.Pool, tx pgx.Tx) error {
	if !IsPooled(tx.Conn()) {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, spareTimeout)
	defer cancel()
	switch err := pool.Ping(limited); {
	case err == nil:
		return nil
	case ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err)):
		return txn.Errorf(errcode.FailedPrecondition, "the connection pooler provided no second server connection in time; "+
			"its pool must have room for at least 2, so raise its size (default_pool_size in PgBouncer)")
	default:
		return Unavailable(err)
	}
}

// poolerRemedy returns the remedy for an error from PgBouncer, or "" if none is known. rejected is
// true if the pooler rejected the DSN. PgBouncer uses one SQLSTATE for all errors, but does not
// translate its messages.
func poolerRemedy(err error) (remedy string, rejected bool) {
	const parameterRemedy = "remove the parameter from the DSN (or from PGOPTIONS), and set it on the server with ALTER ROLE … SET"
	if errors.Is(err, errIgnoredParameter) {
		return parameterRemedy, true
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok || e.Code != "08P01":
	case strings.Contains(e.Message, "unsupported startup parameter"):
		return "the connection pooler cannot forward this parameter: " + parameterRemedy, true
	case strings.Contains(e.Message, "authentication failed"):
		return passwordRemedy + "; the connection pooler must know it too (auth_file or auth_query in PgBouncer)", true
	case strings.Contains(e.Message, "statement pooling"):
		return "set pool_mode = transaction in PgBouncer", false
	case strings.Contains(e.Message, "max_client_conn"):
		return "raise max_client_conn in PgBouncer", false
	case strings.Contains(e.Message, "query_wait_timeout"):
		return "check that PgBouncer can reach the database, or raise its default_pool_size", false
	}
	return "", false
}

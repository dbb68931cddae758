package edgecmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// address returns the edge's address, which may be a comma-separated list. In order of precedence
// it comes from --edge, the environment, Config.Nearby or Config.DefaultAddr.
func address(cfg Config, opts *options) (string, error) {
	from, addr := "--edge", opts.addr
	if addr == "" {
		from, addr = cfg.env(), cfg.Getenv(cfg.env())
	}
	if addr == "" && cfg.Nearby != nil {
		var err error
		if addr, err = cfg.Nearby(); err != nil {
			return "", err
		}
	}
	if addr == "" {
		return cfg.DefaultAddr, nil
	}
	for one := range strings.SplitSeq(addr, ",") {
		host, port, err := net.SplitHostPort(one)
		if err != nil || strings.ContainsFunc(host, notInHost) {
			return "", usagef("%s: %q is not an address; write it as host:port", from, one)
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return "", usagef("%s: %q needs a port from 1 to 65535; write it as host:port", from, one)
		}
	}
	return addr, nil
}

func notInHost(r rune) bool {
	return strings.ContainsRune("/?#@,\"'\\", r) || unicode.IsSpace(r) || !unicode.IsPrint(r)
}

// call sends a request to the method /package.Service/Method, with any outgoing metadata in ctx, and waits for the
// response.
func call(ctx context.Context, addr, method string, in, out proto.Message, opts *options, cfg Config, more ...grpc.CallOption) error {
	if opts.timeout <= 0 {
		return usagef("--timeout: %v is not allowed; it must be more than 0", opts.timeout)
	}
	conn, err := newClient(addr, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, opts.timeout)
	defer cancel()
	if err := conn.Invoke(ctx, method, in, out, more...); err != nil {
		return callError(err, addr, opts, cfg)
	}
	return nil
}

func callError(err error, addr string, opts *options, cfg Config) error {
	st := status.Convert(err)
	e := &statusError{status: st, asJSON: opts.json}
	unknown, _ := errors.AsType[*client.UnknownOutcomeError](err)
	switch own := outcome.Info(st) == nil; { // the error does not come from an edge
	case unknown != nil && unknown.IdempotencyKey != "":
		e.hint = fmt.Sprintf("Repeat the request only with the idempotency key %q, so that it takes effect once.", unknown.IdempotencyKey)
	case outcome.IsCommitted(st) && st.Code() == codes.Unknown: // a client.CommittedError
		e.hint = "The request has taken effect. Do not repeat it."
	case outcome.IsUnknown(st):
		e.hint = "Check whether the request took effect before you repeat it."
	case outcome.IsApplicationError(st): // its code says nothing about the edge or the credentials
	case own && st.Code() == codes.Unavailable:
		e.hint = connectionHint(st.Message(), addr, cfg)
	case st.Code() == codes.Unauthenticated:
		e.hint = "Add credentials with --token-file or --api-key-file."
	case st.Code() == codes.Unimplemented && strings.HasPrefix(st.Message(), `"rkcy.admin.`):
		e.hint = "This is a method of the admin API. Give the portal's gRPC address with --edge. " +
			"After \"make deploy\", run the command with \"go tool rkcy compose run --rm cli\"."
	case st.Code() == codes.Unimplemented && strings.Contains(st.Message(), "is not a method of this edge"):
		e.hint = fmt.Sprintf("The edge at %s runs another program, or another version of this one. "+
			"If you have rebuilt the program, restart the edge.", addr)
	case own && st.Code() == codes.DeadlineExceeded:
		e.hint = fmt.Sprintf("%s did not respond within %v.", addr, opts.timeout)
	}
	return &ExitError{Code: exitCode(st), Err: e}
}

// AddFlags adds the flags that Ask reads to cmd as persistent flags.
func AddFlags(cmd *cobra.Command, cfg Config) { (&options{}).add(cmd, cfg.withDefaults()) }

// Ask connects to the edge selected by the flags of New or AddFlags, and calls f with the
// connection. cmd is a subcommand of the command that has the flags. The context passed to f has no
// deadline: f should bound each call with Asked.Within and convert its error with Asked.Error.
func Ask(cmd *cobra.Command, cfg Config, f func(ctx context.Context, conn grpc.ClientConnInterface, asked Asked) error) error {
	cfg = cfg.withDefaults()
	opts := &options{}
	flags := cmd.Flags()
	var err error
	opts.addr, err = flags.GetString("edge")
	if err != nil {
		return err
	}
	opts.json, err = flags.GetBool("json")
	if err != nil {
		return err
	}
	if flags.Lookup("timeout") == nil {
		opts.timeout = txnstate.DefaultTimeout // streaming commands have no --timeout flag
	} else {
		opts.timeout, err = flags.GetDuration("timeout")
		if err != nil {
			return err
		}
	}
	if opts.timeout <= 0 {
		return usagef("--timeout: %v is not allowed; it must be more than 0", opts.timeout)
	}
	cfg.secure = secureFrom(cmd)
	addr, err := address(cfg, opts)
	if err != nil {
		return err
	}
	conn, err := newClient(addr, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx := cmd.Context()
	if ctx == nil {
		ctx = context.Background()
	}
	return f(ctx, conn, Asked{JSON: opts.json, opts: opts, addr: addr, cfg: cfg})
}

// Asked holds the connection and output options that Ask read from the command's flags.
type Asked struct {
	JSON bool
	opts *options
	addr string
	cfg  Config
}

// Within returns a context that applies --timeout to one call.
func (a Asked) Within(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, a.opts.timeout)
}

// Error converts the error of a gRPC call to an *ExitError, with a hint for the user where one
// applies.
func (a Asked) Error(err error) error { return callError(err, a.addr, a.opts, a.cfg) }

// connectionHint returns advice for a connection that has failed. gRPC gives the reason only as text.
func connectionHint(reason, addr string, cfg Config) string {
	switch {
	case strings.Contains(reason, "authentication handshake failed"):
		return fmt.Sprintf("Does the edge at %s use TLS? Check its certificate, --tls-ca and --tls-server-name.", addr)
	case strings.Contains(reason, "server preface"): // the server has accepted the connection, but has not spoken HTTP/2
		return fmt.Sprintf("Is %s the edge's gRPC address? If it uses TLS, add --tls-ca, and --tls-cert if it requires one.", addr)
	}
	return fmt.Sprintf("Is the edge running at %s? Set another address with --edge or %s.", addr, cfg.env())
}

package cli

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// securityFlags configure TLS and authentication for the edge and the portal. They override the
// platform file.
type securityFlags struct {
	cert, key, clientCA           string
	keys                          string
	jwks, audience, issuer, claim string
	tenantClaim                   string
	roles                         map[string]string
	encrypted, authenticated      bool
}

func (f *securityFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.cert, "tls-cert", "", "enable TLS with the certificate in this PEM file (default: the setting in the platform file)")
	flags.StringVar(&f.key, "tls-key", "", "PEM file with the private key of --tls-cert")
	flags.StringVar(&f.clientCA, "tls-client-ca", "", "require client certificates signed by a CA in this PEM file")
	flags.StringVar(&f.keys, "auth-keys", "", "authenticate callers with this file, which lists the accepted API keys (as hashes; see \"platform key\")\nand client certificate names, each with its role (default: the setting in the platform file)")
	flags.StringVar(&f.issuer, "jwt-issuer", "", "accept JWTs from the OpenID Connect provider at this URL (default: the setting in the platform file)")
	flags.StringVar(&f.audience, "jwt-audience", "", "accept only JWTs with this audience (default: the setting in the platform file, or else PLATFORM.ENVIRONMENT)")
	flags.StringVar(&f.jwks, "jwt-jwks", "", "file or https URL with the key set, for an issuer that does not support discovery")
	flags.StringVar(&f.claim, "jwt-role-claim", "", "name of the JWT claim that contains the caller's role; use dots for a nested claim (default: role with --jwt-role, and otherwise none)")
	flags.StringVar(&f.tenantClaim, "jwt-tenant-claim", "", "name of the JWT claim that contains the caller's tenant; use dots for a nested claim (default: the setting in the platform file)")
	flags.StringToStringVar(&f.roles, "jwt-role", nil, "give ROLE to callers whose JWT role claim contains VALUE, written as VALUE=ROLE; ROLE is viewer, submitter, operator or admin (repeatable).\nWith this flag, no other value grants a role")
}

// override applies the flags to cfg, and records whether the result has TLS and authentication.
func (f *securityFlags) override(cfg *platformfile.Config) error {
	set := func(field **string, value string) {
		if value != "" {
			*field = &value
		}
	}
	tls, a := cfg.Edge.Tls, cfg.Edge.Auth
	set(&tls.Cert, f.cert)
	set(&tls.Key, f.key)
	set(&tls.ClientCa, f.clientCA)
	set(&a.Keys, f.keys)
	if f.issuer+f.audience+f.jwks+f.claim+f.tenantClaim != "" || len(f.roles) > 0 {
		switch n := len(a.GetIssuers()); {
		case n > 1:
			return usagef("the --jwt flags describe one issuer, but the platform file has %d; change edge.auth.issuers instead", n)
		case n == 0 && f.issuer == "":
			return usagef("--jwt-issuer is missing; the other --jwt flags need the issuer's URL")
		case n == 0:
			a.Issuers = []*platformv1.Issuer{{}}
		}
		i := a.GetIssuers()[0]
		set(&i.Url, f.issuer)
		set(&i.Audience, f.audience)
		set(&i.Jwks, f.jwks)
		set(&i.RoleClaim, f.claim)
		set(&i.TenantClaim, f.tenantClaim)
		if len(f.roles) > 0 {
			i.Roles = f.roles
		}
	}
	f.encrypted, f.authenticated = cfg.Encrypts(), cfg.Authenticates()
	return nil
}

// args returns the flags for a child process.
func (f *securityFlags) args() []string {
	var args []string
	for _, a := range [][2]string{
		{"--tls-cert", f.cert}, {"--tls-key", f.key}, {"--tls-client-ca", f.clientCA}, {"--auth-keys", f.keys}, {"--jwt-jwks", f.jwks},
		{"--jwt-audience", f.audience}, {"--jwt-issuer", f.issuer}, {"--jwt-role-claim", f.claim}, {"--jwt-tenant-claim", f.tenantClaim},
	} {
		if a[1] != "" {
			args = append(args, a[0], a[1])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(f.roles)) {
		args = append(args, "--jwt-role", name+"="+f.roles[name])
	}
	return args
}

// protects reports whether a listener has both TLS and authentication.
func (f *securityFlags) protects(l listener) bool {
	switch l.from {
	case fromHTTP, fromGRPC, fromPortal, fromPortalGRPC:
		return f.encrypted && f.authenticated
	}
	return false
}

// missingProtection describes the protection that an exposed listener is missing.
func (f *securityFlags) missingProtection() string {
	switch {
	case f.encrypted && f.authenticated:
		return "there is neither TLS nor authentication" // both are configured, but this listener supports neither
	case f.encrypted:
		return "callers are not authenticated; see --auth-keys and --jwt-issuer"
	case f.authenticated:
		return "connections are not encrypted; see --tls-cert and --tls-key"
	}
	return "there is neither TLS nor authentication; see --tls-cert and --auth-keys"
}

// newKey returns the command that creates an API key.
func newKey(app node.Application) *cobra.Command {
	var role, file, out string
	cmd := &cobra.Command{
		Use:   "key NAME",
		Short: "Create an API key for an edge",
		Long: `Create an API key for an edge. The key is printed, or written to a file that only you
can read. It is not stored anywhere else.

An edge accepts the key only if its file of authorized keys contains a line with the key's
hash. If you name that file with --auth-keys, the command appends the line to it. Otherwise,
it prints the line to standard error for you to add. Edges reload the file when it changes,
so you can revoke a key by removing its line.`,
		Example: fmt.Sprintf("  %[1]s platform key ci --role submitter --auth-keys keys.txt --out ci.key\n  %[1]s edge serve --auth-keys keys.txt …\n  %[1]s edge … --api-key-file ci.key", app.Name),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usagef("the name of the key's owner is required: %s NAME --role ROLE", cmd.CommandPath())
			}
			r, err := auth.ParseRole(role)
			if err != nil {
				return usagef("--role: %w", err)
			}
			key, line, err := auth.NewKey(args[0], r)
			if err != nil {
				return usagef("%w", err)
			}
			closing := func() error { return nil }
			to := cmd.OutOrStdout()
			if out != "" {
				f, err := os.OpenFile(out, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
				if err != nil {
					return usagef("--out: %w", err)
				}
				to, closing = f, f.Close
			} else if f, ok := to.(*os.File); ok && readByOthers(f) {
				return usagef("standard output is a file that other users can read; use --out instead")
			}
			if file == "" {
				_, err = terminal.Fprintf(cmd.ErrOrStderr(), "add this line to the --auth-keys file:\n%s\n", line)
			} else {
				err = appendLine(file, line)
			}
			if err == nil {
				_, err = terminal.Fprintf(to, "%s\n", key)
			}
			err = errors.Join(err, closing())
			if err != nil && out != "" {
				_ = os.Remove(out) // remove the key file, because issuing the key failed partway
			}
			return err
		},
	}
	cmd.Flags().StringVar(&role, "role", "", "role granted to callers that use the key: viewer, submitter, operator or admin")
	cmd.Flags().StringVarP(&out, "out", "o", "", "new file to write the key to (default: standard output)")
	cmd.Flags().StringVar(&file, "auth-keys", "", "append the key's hash to this file of authorized keys, creating the file if necessary")
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(auth.RoleNames(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// readByOthers reports whether f is a regular file that other users can access.
func readByOthers(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0
}

// appendLine appends a line to a file, first ending the last line if necessary.
func appendLine(path, line string) error {
	before, err := os.ReadFile(path)
	if err != nil && !os.IsNotExist(err) {
		return usagef("--auth-keys: %w", err)
	}
	if n := len(before); n > 0 && before[n-1] != '\n' {
		line = "\n" + line
	}
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return usagef("--auth-keys: %w", err)
	}
	_, err = f.WriteString(line + "\n")
	if closed := f.Close(); err == nil {
		err = closed
	}
	return err
}

// insecureFlag allows non-loopback addresses without TLS and authentication.
const insecureFlag = "insecure"

func (f *runFlags) addInsecure(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.insecure, insecureFlag, false, "allow listening on non-loopback addresses even if TLS or authentication is not configured")
}

// listener is an address that a command is about to listen on. Its from field describes the
// address's purpose in error messages.
type listener struct{ from, addr string }

// Values of listener.from for the listeners that support TLS and authentication.
const (
	fromHTTP       = "HTTP"
	fromGRPC       = "gRPC"
	fromPortal     = "the portal"
	fromPortalGRPC = "the portal's gRPC"
)

// checkExposed returns a usage error if other machines could reach an unprotected listener, unless
// --insecure is set.
func (f *runFlags) checkExposed(listeners ...listener) error {
	if f.insecure {
		return nil
	}
	var exposed []string
	for _, l := range listeners {
		if l.addr != "" && !onLoopback(l.addr) && !f.security.protects(l) {
			exposed = append(exposed, l.from+" "+l.addr)
		}
	}
	if len(exposed) == 0 {
		return nil
	}
	return usagef("other machines can reach %s, and %s. Use a local address such as 127.0.0.1:0, "+
		"if necessary behind a proxy with TLS and authentication, or add --%s", strings.Join(exposed, " and "), f.security.missingProtection(), insecureFlag)
}

// onLoopback reports whether only this machine can reach addr. It returns true for a malformed
// address, which is reported elsewhere.
func onLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

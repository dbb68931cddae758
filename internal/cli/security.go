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
)

// securityFlags say how an edge and a portal are protected. They override the
// platform file.
type securityFlags struct {
	cert, key, clientCA           string
	keys                          string
	jwks, audience, issuer, claim string
	roles                         map[string]string
	encrypted, authenticated      bool
}

func (f *securityFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.cert, "tls-cert", "", "encrypt connections: file with the certificate to show, PEM (default: the file)")
	flags.StringVar(&f.key, "tls-key", "", "file with its private key")
	flags.StringVar(&f.clientCA, "tls-client-ca", "", "file with the authorities that clients have to have a certificate of")
	flags.StringVar(&f.keys, "auth-keys", "", "let in only who is known; file with hashes of API keys, as \"platform key\" makes them, and names of\nclient certificates, with their roles (default: the file)")
	flags.StringVar(&f.jwks, "jwt-jwks", "", "let in who has a token; file or https URL with the keys of its issuer (default: the file)")
	flags.StringVar(&f.audience, "jwt-audience", "", "audience that a token must have")
	flags.StringVar(&f.issuer, "jwt-issuer", "", "issuer that a token must have")
	flags.StringVar(&f.claim, "jwt-role-claim", "", "claim of a token that has the role, with dots into objects (default: role)")
	flags.StringToStringVar(&f.roles, "jwt-role", nil, "NAME=ROLE: role of a name that the claim may have, besides viewer, submitter, operator, admin; may be repeated")
}

// override applies the flags.
func (f *securityFlags) override(cfg *platformfile.Config) {
	tls, jwt := cfg.Edge.Tls, cfg.Edge.Auth.Jwt
	for _, o := range []struct {
		field **string
		value string
	}{
		{&tls.Cert, f.cert}, {&tls.Key, f.key}, {&tls.ClientCa, f.clientCA}, {&cfg.Edge.Auth.Keys, f.keys},
		{&jwt.Jwks, f.jwks}, {&jwt.Audience, f.audience}, {&jwt.Issuer, f.issuer}, {&jwt.RoleClaim, f.claim},
	} {
		if o.value != "" {
			*o.field = &o.value
		}
	}
	if len(f.roles) > 0 {
		jwt.Roles = f.roles
	}
	f.encrypted, f.authenticated = cfg.Encrypts(), cfg.Authenticates()
}

// args are those of a child.
func (f *securityFlags) args() []string {
	var args []string
	for _, a := range [][2]string{
		{"--tls-cert", f.cert}, {"--tls-key", f.key}, {"--tls-client-ca", f.clientCA}, {"--auth-keys", f.keys}, {"--jwt-jwks", f.jwks},
		{"--jwt-audience", f.audience}, {"--jwt-issuer", f.issuer}, {"--jwt-role-claim", f.claim},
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

// protects reports whether what serves at an address asks who somebody is, over
// an encrypted connection.
func (f *securityFlags) protects(l listener) bool {
	switch l.from {
	case fromHTTP, fromGRPC, fromPortal, fromPortalGRPC:
		return f.encrypted && f.authenticated
	}
	return false
}

// lacks says what an address that others can reach is missing.
func (f *securityFlags) lacks() string {
	switch {
	case f.encrypted && f.authenticated:
		return "there is neither TLS nor authentication" // of what cannot have them
	case f.encrypted:
		return "nobody is asked who they are; see --auth-keys and --jwt-jwks"
	case f.authenticated:
		return "connections are not encrypted; see --tls-cert and --tls-key"
	}
	return "there is neither TLS nor authentication; see --tls-cert and --auth-keys"
}

// newKey returns the command that makes an API key.
func newKey(app node.Application) *cobra.Command {
	var role, file, out string
	cmd := &cobra.Command{
		Use:   "key NAME",
		Short: "Make an API key for an edge",
		Long: `Make an API key for an edge, and write it to a file that only you can read, or print
it: it is kept nowhere else.

What an edge needs is a line with the key's hash. It is added to the file that
--auth-keys names, or printed to standard error without one. Edges read the file
again when it changes, so to take a key away, remove its line.`,
		Example: fmt.Sprintf("  %[1]s platform key ci --role submitter --auth-keys keys.txt --out ci.key\n  %[1]s edge serve --auth-keys keys.txt …\n  %[1]s edge … --api-key-file ci.key", app.Name),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usagef("name who has the key: %s NAME --role ROLE", cmd.CommandPath())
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
				return usagef("the standard output is a file that others can read; name it with --out instead")
			}
			if file == "" {
				_, err = terminal.Fprintf(cmd.ErrOrStderr(), "add this line to the file of --auth-keys:\n%s\n", line)
			} else {
				err = appendLine(file, line)
			}
			if err == nil {
				_, err = terminal.Fprintf(to, "%s\n", key)
			}
			err = errors.Join(err, closing())
			if err != nil && out != "" {
				_ = os.Remove(out) // it has no key that counts
			}
			return err
		},
	}
	cmd.Flags().StringVar(&role, "role", "", "what whoever has the key may do: viewer, submitter, operator, admin")
	cmd.Flags().StringVarP(&out, "out", "o", "", "new file to write the key to (default: standard output)")
	cmd.Flags().StringVar(&file, "auth-keys", "", "file to add the line to; it is made if it is not there")
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(auth.RoleNames(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// readByOthers reports whether something is a file that other users may read.
func readByOthers(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0
}

// appendLine adds a line to a file, also to one whose last line has no end.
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

// insecureFlag allows to serve other machines although whoever reaches the
// address may do everything.
const insecureFlag = "insecure"

func (f *runFlags) addInsecure(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.insecure, insecureFlag, false, "listen where other machines can reach it, although there is no TLS or no authentication")
}

// listener is an address that a command is about to listen on, and what has
// said so.
type listener struct{ from, addr string }

// What listens with TLS and authentication, if there are any.
const (
	fromHTTP       = "HTTP"
	fromGRPC       = "gRPC"
	fromPortal     = "the portal"
	fromPortalGRPC = "the portal's gRPC"
)

// checkExposed refuses addresses that other machines can reach, unless they are
// protected.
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
		"if necessary behind a proxy with TLS and authentication, or add --%s", strings.Join(exposed, " and "), f.security.lacks(), insecureFlag)
}

// onLoopback reports whether only this machine can reach an address. One that
// is not an address is for others to refuse.
func onLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

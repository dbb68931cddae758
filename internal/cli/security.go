package cli

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// protects reports whether a listener has both TLS and authentication.
func protects(cfg platformfile.Config, l listener) bool {
	switch l.from {
	case fromHTTP, fromGRPC, fromPortal, fromPortalGRPC:
		return cfg.Encrypts() && cfg.Authenticates()
	}
	return false
}

// missingProtection describes the protection that an exposed listener is missing.
func missingProtection(cfg platformfile.Config) string {
	switch {
	case cfg.Encrypts() && cfg.Authenticates():
		return "there is neither TLS nor authentication" // both are configured, but this listener supports neither
	case cfg.Encrypts():
		return "callers are not authenticated; see edge.auth in the platform file"
	case cfg.Authenticates():
		return "connections are not encrypted; see edge.tls in the platform file"
	}
	return "there is neither TLS nor authentication; see edge.tls and edge.auth in the platform file"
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
		Example: fmt.Sprintf("  %[1]s platform key ci --role submitter --auth-keys keys.txt --out ci.key\n"+
			"  %[1]s run --set edge.auth.keys=keys.txt …\n  %[1]s edge … --api-key-file ci.key", app.Name),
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
				_, err = terminal.Fprintf(cmd.ErrOrStderr(), "add this line to the file that edge.auth.keys names:\n%s\n", line)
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
	before, err := reload.ReadText(path)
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
	cmd.Flags().BoolVar(&f.insecure, insecureFlag, false,
		"allow listening on non-loopback addresses even if TLS or authentication is not configured")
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
func (f *runFlags) checkExposed(cfg platformfile.Config, listeners ...listener) error {
	if f.insecure {
		return nil
	}
	var exposed []string
	for _, l := range listeners {
		if l.addr != "" && !onLoopback(l.addr) && !protects(cfg, l) {
			exposed = append(exposed, l.from+" "+l.addr)
		}
	}
	if len(exposed) == 0 {
		return nil
	}
	return usagef("other machines can reach %s, and %s. Use a local address such as 127.0.0.1:0, "+
		"if necessary behind a proxy with TLS and authentication, or add --%s",
		strings.Join(exposed, " and "), missingProtection(cfg), insecureFlag)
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

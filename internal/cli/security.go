package cli

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const grantHelp = "viewer, submitter, operator or admin; permissions may follow, as in viewer+refund"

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
			if _, _, err := auth.ParseGrant(role); err != nil {
				return usagef("--role: %w", err)
			}
			key, line, err := auth.NewKeyWithGrant(args[0], role)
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
	cmd.Flags().StringVar(&role, "role", "", "role granted to callers that use the key: "+grantHelp)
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

// Each of these flags waives one protection, so that a proxy with TLS does not also turn off authentication.
const (
	plaintextFlag       = "allow-plaintext"
	unauthenticatedFlag = "allow-unauthenticated"
)

// waivers are the protections that a listener may lack. None comes from the platform file, because the file that is
// written for development is built into the program that runs in production.
type waivers struct {
	plaintext, unauthenticated bool
	// unauthenticatedOnLoopback is the application's default.
	unauthenticatedOnLoopback bool
}

func (w *waivers) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&w.plaintext, plaintextFlag, false,
		"allow listening on non-loopback addresses without TLS, for example behind a proxy that provides it")
	cmd.Flags().BoolVar(&w.unauthenticated, unauthenticatedFlag, false,
		"allow an edge or a portal without authentication; anyone who can connect, directly or through a proxy,\n"+
			"may then read and change all data")
}

// args returns the flags for a child process. It omits those that are off, which would override the program's default.
func (w waivers) args() (args []string) {
	if w.plaintext {
		args = append(args, "--"+plaintextFlag)
	}
	if w.unauthenticated {
		args = append(args, "--"+unauthenticatedFlag)
	}
	return args
}

// checkExposed returns a usage error if a listener lacks a protection, unless that is waived. The metrics port is exempt:
// it serves no data of the application, and every deployment exposes it.
//
// Whether a service issues tokens shows only when an edge opens it. If one might, the lack of authentication is
// returned as errWithoutTokens instead, for node.Config.
func (f *runFlags) checkExposed(cfg node.Config) (errWithoutTokens, _ error) {
	if f.embedded && !node.OnLoopback(f.kafkaAddr) && (!f.waivers.plaintext || !f.waivers.unauthenticated) {
		return nil, usagef("other machines can reach the broker %s, which has neither TLS nor authentication; "+
			"use a local address such as 127.0.0.1:0, or add --%s and --%s", f.kafkaAddr, plaintextFlag, unauthenticatedFlag)
	}
	errWithoutTokens = f.checkAuthenticated(cfg)
	opensServices := cfg.Roles.Edge && f.runner != runnerProcess && cfg.MayHaveOnlyTokens()
	if errWithoutTokens != nil && !opensServices {
		return nil, errWithoutTokens
	}
	if public := cfg.PublicListeners(); len(public) > 0 && !cfg.Platform.Encrypts() && !f.waivers.plaintext {
		return nil, usagef("other machines can reach %s, and connections are not encrypted; "+
			"set edge.tls in the platform file, or add --%s if a proxy provides TLS", strings.Join(public, " and "), plaintextFlag)
	}
	return errWithoutTokens, nil
}

// checkAuthenticated returns a usage error if the platform file has no authentication, unless that is waived. A proxy can
// open loopback to everyone without leaving a trace in its requests, so loopback alone is no excuse.
func (f *runFlags) checkAuthenticated(cfg node.Config) error {
	const remedy = "callers are not authenticated; set edge.auth in the platform file, " +
		"or add --" + unauthenticatedFlag + " to let anyone read and change all data"
	switch public := cfg.PublicListeners(); {
	case !cfg.Unauthenticated() || f.waivers.unauthenticated:
		return nil
	case len(public) > 0:
		return usagef("other machines can reach %s, and %s", strings.Join(public, " and "), remedy)
	case (f.embedded || f.roles.parentServers) && canDevelop(cfg.Platform): // the development key then protects the listeners
		return nil
	case !f.waivers.unauthenticatedOnLoopback:
		return usagef("%s", remedy)
	}
	return nil
}

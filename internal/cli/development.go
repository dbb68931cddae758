package cli

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// devKeyFile is the file in the data directory of an embedded run that holds the key that signs its
// development tokens, and makes a caller an admin.
const devKeyFile = "dev.key"

// canDevelop reports whether a platform file allows development mode: its edge neither authenticates its callers nor listens
// beyond loopback.
func canDevelop(cfg platformfile.Config) bool {
	e := cfg.GetEdge()
	return !cfg.Authenticates() && node.OnLoopback(e.GetHttp()) && node.OnLoopback(e.GetGrpc())
}

// develop configures the edge of an embedded run whose data is in dir: it accepts development
// tokens and serves the admin API. It does nothing unless canDevelop.
func (f *runFlags) develop(cfg *platformfile.Config, dir string) {
	if !canDevelop(*cfg) {
		return
	}
	f.devKey = cmp.Or(f.devKey, filepath.Join(dir, devKeyFile))
	if e := cfg.GetEdge(); e.AdminApi == nil {
		e.AdminApi = new(true)
	}
}

// developWithLocalRun calls develop if the process joins an embedded run that is in development mode. cfg alone cannot tell
// that, because the run may have been given another platform file, or overrides.
func (f *runFlags) developWithLocalRun(app node.Application, cfg *platformfile.Config) {
	if at, joins := f.file.localRun(app); joins && at.APIKey != "" {
		f.develop(cfg, "."+app.Name)
	}
}

// developmentDir returns service.Host.DevelopmentDir. A process is in development only if it has a development key. It
// then prints that key, so a convenience such as a logged link reveals nothing more. --embedded alone does not
// count, because a platform on one machine runs in production with it.
func (f *runFlags) developmentDir() string {
	if f.devKey == "" {
		return ""
	}
	return filepath.Dir(f.devKey)
}

// issuer returns the issuer of the edge's development tokens, or nil outside development mode.
func (f *runFlags) issuer(cfg platformfile.Config) (*devtoken.Issuer, error) {
	if f.devKey == "" {
		return nil, nil // nil means that development mode is off
	}
	if cfg.Authenticates() {
		return nil, usagef("--dev-key lets anyone get a token for any user, " +
			"so it cannot be combined with authentication; omit it or edge.auth")
	}
	i, err := devtoken.LoadOrCreate(f.devKey)
	if err != nil {
		return nil, usagef("development key: %w", err)
	}
	i.Mode = devtoken.Development
	if f.waivers.unauthenticated {
		i.Mode = devtoken.Open
	}
	return i, nil
}

// apiKey returns the development key, or "" outside development mode.
func (f *runFlags) apiKey() (string, error) {
	if f.devKey == "" {
		return "", nil
	}
	i, err := devtoken.LoadOrCreate(f.devKey)
	if err != nil {
		return "", usagef("development key: %w", err)
	}
	return i.Key(), nil
}

// KeyFor returns APIKey if addr is a gRPC address of the run, and otherwise "". Any other port may be a tunnel to another platform.
func (a Addresses) KeyFor(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	if err != nil || !node.OnLoopback(addr) {
		return ""
	}
	if strings.HasSuffix(a.GRPC, ":"+port) || strings.HasSuffix(a.PortalGRPC, ":"+port) {
		return a.APIKey
	}
	return ""
}

// newToken returns the command that prints a development token.
func newToken(app node.Application) *cobra.Command {
	var tenant, role, file string
	var lifetime time.Duration
	cmd := &cobra.Command{
		Use:   "token NAME",
		Short: "Print a development token for an end user",
		Long: `Print a development token, with which you can send requests as the end user NAME.

Only an edge in development mode accepts the token: the edge of "run --embedded" in this
directory, or one that was started with the same --dev-key. In production, tokens come from
your identity provider; see edge.auth.issuers in the platform file.`,
		Example: fmt.Sprintf("  %[1]s platform token alice > alice.token\n  %[1]s edge … --token-file alice.token\n"+
			"  curl -H \"Authorization: Bearer $(%[1]s platform token bob --tenant acme)\" …", app.Name),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if len(args) != 1 {
				return usagef("the name of the user is required: %s NAME", cmd.CommandPath())
			}
			if lifetime < time.Second {
				return usagef("--lifetime: %v is too short; the minimum is 1s", lifetime)
			}
			p := auth.Principal{Name: args[0], Tenant: tenant, Expires: time.Now().Add(lifetime)}
			if role != "" {
				p.Role, p.Permissions, err = auth.ParseGrant(role)
				if err != nil {
					return usagef("--role: %w", err)
				}
			}
			issuer, err := devtoken.Load(file)
			if err != nil {
				return usagef("development key: %w; start \"%s run --embedded\" in this directory first, "+
					"or name the edge's key with --dev-key", err, app.Name)
			}
			token, err := issuer.Token(p)
			if err == nil {
				_, err = terminal.Fprintf(cmd.OutOrStdout(), "%s\n", token)
			}
			return err
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&tenant, "tenant", "", "tenant of the user")
	flags.StringVar(&role, "role", "", "make the user a member of staff with this role: "+grantHelp)
	flags.DurationVar(&lifetime, "lifetime", devtoken.Lifetime, "time after which the token expires")
	flags.StringVar(&file, "dev-key", filepath.Join("."+app.Name, devKeyFile), "file with the key that signs the token")
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(auth.RoleNames(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// rolePortal is the role of the web portal.
const rolePortal = "portal"

// portalOff is the value of --portal that disables the portal.
const portalOff = "off"

// portalFlags configure the portal.
type portalFlags struct {
	http, grpc string
	traceURL   string
	hosts      []string
}

// add registers the portal's flags. If optional is true, the address flags are --PREFIX and
// --PREFIX-grpc, and the first accepts "off" to disable the portal. Otherwise they are --http and
// --grpc.
func (f *portalFlags) add(cmd *cobra.Command, prefix string, optional bool) {
	flags := cmd.Flags()
	off, grpc := "", "grpc"
	if optional {
		off, grpc = ", and \""+portalOff+"\" disables the portal", prefix+"-grpc"
	}
	http := prefix
	if !optional {
		http = "http"
	}
	flags.StringVar(&f.http, http, "", "host:port on which to serve the web portal; port 0 picks a free port"+off+" (default: "+node.DefaultPortalAddr+", or a free port if that is in use)")
	flags.StringVar(&f.grpc, grpc, "", "gRPC address of the portal's API (default: a free port on loopback)")
	flags.StringVar(&f.traceURL, "trace-url", "", "URL template with which the portal links to a trace in your tracing system, such as http://127.0.0.1:16686/trace/{trace_id}")
	flags.StringSliceVar(&f.hosts, "portal-host", nil, "additional host name that the portal accepts in requests, such as the name of a reverse proxy on this machine (repeatable)")
}

func (f *portalFlags) off() bool { return f.http == portalOff }

func (f *portalFlags) roles(r node.Roles) node.Roles {
	r.Portal = !f.off()
	return r
}

func (f *portalFlags) config() node.PortalConfig {
	if f.off() {
		return node.PortalConfig{}
	}
	return node.PortalConfig{HTTP: f.http, GRPC: f.grpc, TraceURL: f.traceURL, Hosts: f.hosts}
}

func (f *portalFlags) listeners() []listener {
	if f.off() {
		return nil
	}
	return []listener{{"the portal", f.http}, {"the portal's gRPC", f.grpc}}
}

// args returns the flags for a portal child process.
func (f *portalFlags) args() []string {
	var args []string
	for _, a := range [][2]string{{"--http", f.http}, {"--grpc", f.grpc}, {"--trace-url", f.traceURL}} {
		if a[1] != "" {
			args = append(args, a[0], a[1])
		}
	}
	for _, h := range f.hosts {
		args = append(args, "--portal-host", h)
	}
	return args
}

// portalAddr returns the portal's host:port, given the fields of its ready line.
func portalAddr(words map[string]string) string {
	_, addr, _ := strings.Cut(words["portal"], "://")
	return addr
}

// portalURL returns the URL of the portal, or "" if there is no portal.
func (a Addresses) portalURL() string {
	if a.Portal == "" {
		return ""
	}
	if a.encrypted {
		return "https://" + a.Portal
	}
	return "http://" + a.Portal
}

func newPortal(app node.Application) *cobra.Command {
	var f roleFlags
	cmd := &cobra.Command{
		Use:   rolePortal,
		Short: "Run the web portal for operators",
		Long: `Run the web portal, which shows transactions, instances, Concerns, storage targets, dead
letters, the platform's configuration and history, and Kafka records as they arrive. The
portal needs access to the Kafka brokers. If it can reach the databases, it also shows their rows.

Everything it shows is also available through the API described at /openapi.json. The portal
uses the same authentication and roles as the edge (--auth-keys, --jwt-issuer, or the platform
file). Without authentication, every caller has full access, so by default the portal
listens only on a loopback address.

When it is ready, it prints a line that begins with "ready".`,
		Example: fmt.Sprintf("  %[1]s portal\n  %[1]s portal --http 127.0.0.1:8080 --trace-url 'http://127.0.0.1:16686/trace/{trace_id}'", app.Name),
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runRole(cmd, app, f, rolePortal, node.Roles{Portal: true})
		},
	}
	f.add(cmd, app)
	f.run.portal.add(cmd, "", false)
	f.run.security.add(cmd)
	return cmd
}

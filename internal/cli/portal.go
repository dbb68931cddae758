package cli

import (
	"net/url"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// portalOff is the value of --portal that disables the portal.
const portalOff = "off"

// portalFlags configure the portal.
type portalFlags struct {
	http, grpc string
	traceURL   string
	hosts      []string
}

func (f *portalFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.http, "portal", "", "host:port on which to serve the web portal; port 0 picks a free port, and \""+
		portalOff+"\" disables the portal (default: "+node.DefaultPortalAddr+", or a free port if that is in use)")
	flags.StringVar(&f.grpc, "portal-grpc", "", "gRPC address of the portal's API (default: a free port on loopback)")
	flags.StringVar(&f.traceURL, "trace-url", "", "URL template with which the portal links to a trace in your "+
		"tracing system, such as http://127.0.0.1:16686/trace/{trace_id}")
	flags.StringSliceVar(&f.hosts, "portal-host", nil, "additional host name that the portal accepts in requests, "+
		"such as the name of a reverse proxy on this machine (repeatable)")
}

func (f *portalFlags) off() bool { return f.http == portalOff }

func (f *portalFlags) config() node.PortalConfig {
	if f.off() {
		return node.PortalConfig{}
	}
	return node.PortalConfig{HTTP: f.http, GRPC: f.grpc, TraceURL: f.traceURL, Hosts: f.hosts}
}

// args returns the flags for a portal child process.
func (f *portalFlags) args() []string {
	var args []string
	for _, a := range [][2]string{{"--portal", f.http}, {"--portal-grpc", f.grpc}, {"--trace-url", f.traceURL}} {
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
	link, err := url.Parse(words["portal"])
	if err != nil {
		return ""
	}
	return link.Host
}

// link returns the URL of the server at addr, or "" if addr is empty. In development mode, it carries the key.
func (a Addresses) link(addr string) string {
	if addr == "" {
		return ""
	}
	if a.encrypted {
		return devtoken.Link("https://"+addr, a.APIKey)
	}
	return devtoken.Link("http://"+addr, a.APIKey)
}

// pageLink returns the link to the application's page in development mode, and otherwise "".
func (a Addresses) pageLink() string {
	if !a.hasPage {
		return ""
	}
	return a.link(a.HTTP)
}

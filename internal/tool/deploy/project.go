package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// Files of a project.
const (
	settingsFile = "deploy.yaml"
	platformFile = "platform.yaml"
)

// project is the project in the working directory, with the settings of its deployment.
type project struct {
	Domain  string   `yaml:"domain"`
	Servers []server `yaml:"servers"`
	Backups struct {
		// Bucket is the URL of an S3-compatible bucket, or "".
		Bucket string `yaml:"bucket"`
		Region string `yaml:"region"`
		Every  string `yaml:"every"`
	} `yaml:"backups"`
	// Environment has variables for the program, which take precedence over ours.
	Environment    map[string]literal `yaml:"environment"`
	TrustedProxies []string           `yaml:"trusted_proxies"`

	name           string
	backupInterval time.Duration
}

// literal is a value of YAML as it is written. A plain string would turn 1.10 into 1.1, and 007 into 7.
type literal string

func (l *literal) UnmarshalYAML(node ast.Node) error {
	switch n := node.(type) {
	case *ast.LiteralNode:
		*l = literal(n.Value.Value)
	case ast.ScalarNode:
		*l = literal(n.GetToken().Value)
	default:
		return fmt.Errorf("line %d: the value of a variable must be text; put it in quotes", node.GetToken().Position.Line)
	}
	return nil
}

// server is one machine of a deployment. The first also has the database and the proxy.
type server struct {
	// Docker is the address of its engine, in the form of DOCKER_HOST.
	Docker string `yaml:"docker"`
	// Address is where the other servers reach it.
	Address string `yaml:"address"`
}

var (
	validDomain   = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$`)
	validVariable = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
)

// The limits of the interval between backups. The longest keeps a copy younger than maxCopyAge.
const (
	minBackupInterval = 10 * time.Minute
	maxBackupInterval = 24 * time.Hour
)

// projectName returns the name of the project in the working directory.
func projectName() (string, error) {
	text, err := reload.ReadText(platformFile)
	if err != nil {
		return "", fmt.Errorf("%w; run this command in the project's root directory", err)
	}
	var file struct{ Name string }
	if err := yaml.Unmarshal(text, &file); err != nil {
		return "", fmt.Errorf("%s: %w", platformFile, err)
	}
	if file.Name == "" {
		return "", fmt.Errorf("%s has no name", platformFile)
	}
	return file.Name, nil
}

func loadProject() (*project, error) {
	name, err := projectName()
	if err != nil {
		return nil, err
	}
	text, err := reload.ReadText(settingsFile)
	if err != nil {
		return nil, err
	}
	p := &project{name: name}
	if err := yaml.UnmarshalWithOptions(text, p, yaml.Strict()); err != nil {
		return nil, fmt.Errorf("%s: %w", settingsFile, err)
	}
	if len(p.Servers) == 0 {
		p.Servers = []server{{}}
	}
	if first := &p.Servers[0]; len(p.Servers) == 1 {
		first.Docker = cmp.Or(first.Docker, "ssh://root@"+p.Domain)
		first.Address = cmp.Or(first.Address, "127.0.0.1")
	}
	every := cmp.Or(p.Backups.Every, "24h")
	p.backupInterval, err = time.ParseDuration(every)
	if err != nil || p.backupInterval < minBackupInterval || p.backupInterval > maxBackupInterval {
		return nil, fmt.Errorf("%s: backups.every is %q; it must be a duration from 10m to 24h, such as 1h", settingsFile, every)
	}
	if err := cmp.Or(p.validateServers(), p.validateBucket(), p.validateProxies(), p.validateEnvironment()); err != nil {
		return nil, fmt.Errorf("%s: %w", settingsFile, err)
	}
	return p, nil
}

func (p *project) validateServers() error {
	switch {
	case p.Domain == "":
		return errors.New("the domain is not set; set it to a name that points to your server, such as app.example.com")
	case !validDomain.MatchString(p.Domain):
		return fmt.Errorf("the domain %q is not a host name in lower case, such as app.example.com", p.Domain)
	case len(p.Servers) == 2:
		return errors.New("with two servers, the loss of either would stop everything; use one, or three or more")
	}
	for i, s := range p.Servers {
		sameMachine := func(other server) bool { return other.Docker == s.Docker || other.Address == s.Address }
		address, _ := netip.ParseAddr(s.Address) // the zero address is not private
		switch {
		case s.Docker == "":
			return fmt.Errorf(`server %d needs the key "docker", such as ssh://root@HOST`, i+1)
		case !isPrivate(address) && (len(p.Servers) > 1 || !address.IsLoopback()):
			// The edges would listen there without TLS.
			return fmt.Errorf("the address of server %d is %q; it must be an IPv4 address in a private network, such as 10.0.0.%[1]d",
				i+1, s.Address)
		case slices.ContainsFunc(p.Servers[:i], sameMachine):
			return fmt.Errorf("server %d has the same engine or address as an earlier one", i+1)
		}
	}
	return nil
}

func (p *project) validateBucket() error {
	if p.Backups.Bucket == "" {
		return nil
	}
	u, err := url.Parse(p.Backups.Bucket)
	if err != nil || u.User != nil { // don't print what may be a secret
		return fmt.Errorf("backups.bucket must be a URL without credentials; those belong in %s/%s and %[1]s/%[3]s",
			secretsDir, bucketIDFile, bucketSecretFile)
	}
	address, _ := netip.ParseAddr(u.Hostname())
	confidential := u.Scheme == "https" || u.Scheme == "http" && (address.IsLoopback() || isPrivate(address))
	if !confidential || u.Host == "" || strings.Trim(u.Path, "/") == "" || u.RawQuery+u.Fragment != "" {
		return fmt.Errorf("backups.bucket is %q; write it as https://ENDPOINT/BUCKET, such as https://s3.example.com/%s-backups",
			p.Backups.Bucket, p.name)
	}
	return nil
}

func (p *project) validateProxies() error {
	for _, text := range p.TrustedProxies {
		if address, err := netip.ParseAddr(text); err == nil && address.Zone() == "" {
			continue
		}
		switch prefix, err := netip.ParsePrefix(text); {
		case err != nil:
			return fmt.Errorf("trusted_proxies: %q is not an IP address, or a range such as 203.0.113.0/24", text)
		case prefix.Bits() == 0:
			return fmt.Errorf("trusted_proxies: %s would let every client choose its own address; list the ranges of your proxy", text)
		}
	}
	return nil
}

func (p *project) validateEnvironment() error {
	for _, name := range slices.Sorted(maps.Keys(p.Environment)) {
		switch {
		case !validVariable.MatchString(name):
			return fmt.Errorf("environment: %q is not the name of a variable, which has only letters, digits and underscores", name)
		case name == trustedProxiesVariable:
			return fmt.Errorf(`environment: %s would not reach Caddy; use the key "trusted_proxies" instead`, name)
		}
	}
	return nil
}

// isPrivate reports whether an IPv4 address cannot be reached from the internet. VPNs often use the range of RFC 6598.
func isPrivate(a netip.Addr) bool {
	return a.Is4() && (a.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(a))
}

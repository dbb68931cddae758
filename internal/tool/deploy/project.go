package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"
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

	name string
}

// server is one machine of a deployment. The first also has the database, the proxy and the backups.
type server struct {
	// Docker is the address of its engine, in the form of DOCKER_HOST.
	Docker string `yaml:"docker"`
	// Address is where the other servers reach it.
	Address string `yaml:"address"`
}

var validDomain = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$`)

// projectName returns the name of the project in the working directory.
func projectName() (string, error) {
	text, err := os.ReadFile(platformFile)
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
	text, err := os.ReadFile(settingsFile)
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
	if err := p.validate(); err != nil {
		return nil, fmt.Errorf("%s: %w", settingsFile, err)
	}
	return p, nil
}

func (p *project) validate() error {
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
			// Kafka would listen there, and it authenticates nobody.
			return fmt.Errorf("the address of server %d is %q; it must be an IPv4 address in a private network, such as 10.0.0.%[1]d",
				i+1, s.Address)
		case slices.ContainsFunc(p.Servers[:i], sameMachine):
			return fmt.Errorf("server %d has the same engine or address as an earlier one", i+1)
		}
	}
	return nil
}

// isPrivate reports whether an IPv4 address cannot be reached from the internet. VPNs often use the range of RFC 6598.
func isPrivate(a netip.Addr) bool {
	return a.Is4() && (a.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(a))
}

// variables returns the values that the compose file needs on the server with the given index.
func (p *project) variables(index int) []string {
	each := func(port, separator string) string {
		var all []string
		for _, s := range p.Servers {
			all = append(all, s.Address+port)
		}
		return strings.Join(all, separator)
	}
	// A single broker has no replacement, so a short session could only stop it when the server is busy.
	quorum, session := "--standalone", "9000"
	if len(p.Servers) > 1 {
		// A server that has lost its disk must rejoin the others, and never start a cluster of its own.
		quorum, session = "--no-initial-controllers", "3000"
	}
	profile := "further-server"
	if index == 0 {
		profile = "first-server"
	}
	return []string{
		"COMPOSE_PROFILES=" + profile,
		"DOMAIN=" + p.Domain,
		"SERVER_NUMBER=" + strconv.Itoa(index+1),
		"ADDRESS=" + p.Servers[index].Address,
		"FIRST_ADDRESS=" + p.Servers[0].Address,
		"ALL_ADDRESSES=" + each("", ","),
		"BROKERS=" + each(":9092", ","),
		"CONTROLLERS=" + each(":9093", ","),
		"NEW_QUORUM=" + quorum,
		"BROKER_SESSION_MS=" + session,
		"HTTP_EDGES=" + each(":11370", " "),
		"GRPC_EDGES=" + each(":11371", " "),
	}
}

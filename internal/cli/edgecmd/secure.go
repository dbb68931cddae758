package edgecmd

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// systemCAs is the value of --tls-ca that selects the system's root CAs.
const systemCAs = "system"

// secure holds the TLS and credential flags. Secrets come from files or the environment and never
// from flag values, which other users can see in the process list.
type secure struct {
	ca, cert, key, serverName string
	tokenFile, keyFile        string
}

// AddCredentialFlags adds the flags for TLS and credentials to a command that has its own flag --edge, and calls Ask.
func AddCredentialFlags(cmd *cobra.Command, cfg Config) {
	(&secure{}).add(cmd.Flags(), cfg.withDefaults())
}

func (s *secure) add(flags *pflag.FlagSet, cfg Config) {
	flags.StringVar(&s.ca, "tls-ca", "",
		"use TLS, and verify the edge's certificate with the CA certificates in this file; pass \""+systemCAs+
			"\" to use the operating system's CA certificates (default: $"+cfg.variable("TLS_CA")+")")
	flags.StringVar(&s.cert, "tls-cert", "", "file with the TLS client certificate to present to the edge (default: $"+
		cfg.variable("TLS_CERT")+")")
	flags.StringVar(&s.key, "tls-key", "", "private key file for --tls-cert (default: $"+cfg.variable("TLS_KEY")+")")
	flags.StringVar(&s.serverName, "tls-server-name", "",
		"host name for which the edge's certificate must be valid (default: the host in --edge)")
	flags.StringVar(&s.tokenFile, "token-file", "", "file containing a bearer token (default: $"+
		cfg.variable("TOKEN_FILE")+", or the token itself in $"+cfg.variable("TOKEN")+")")
	flags.StringVar(&s.keyFile, "api-key-file", "", "file containing an API key (default: $"+
		cfg.variable("API_KEY_FILE")+", or the key itself in $"+cfg.variable("API_KEY")+")")
}

// secureFrom reads the flags that secure.add defined.
func secureFrom(cmd *cobra.Command) *secure {
	get := func(name string) string {
		if f := cmd.Flags().Lookup(name); f != nil {
			return f.Value.String()
		}
		return ""
	}
	return &secure{
		ca: get("tls-ca"), cert: get("tls-cert"), key: get("tls-key"), serverName: get("tls-server-name"),
		tokenFile: get("token-file"), keyFile: get("api-key-file"),
	}
}

// variable returns the name of an environment variable with the program's prefix.
func (c Config) variable(name string) string {
	return strings.TrimSuffix(c.env(), "EDGE") + name
}

// newClient returns a client for a comma-separated list of edges. A request makes one attempt per edge, so that a
// command reports a wrong address at once.
func newClient(addr string, cfg Config) (*client.Client, error) {
	s := secure{}
	if cfg.secure != nil {
		s = *cfg.secure
	}
	for _, d := range []struct {
		field *string
		name  string
	}{
		{&s.ca, "TLS_CA"}, {&s.cert, "TLS_CERT"}, {&s.key, "TLS_KEY"}, {&s.serverName, "TLS_SERVER_NAME"},
	} {
		if *d.field == "" {
			*d.field = cfg.Getenv(cfg.variable(d.name))
		}
	}
	// A command ends too soon to gain from a call stream.
	c := client.Config{Addrs: strings.Split(addr, ","), DisableStream: true}
	c.Attempts = len(c.Addrs)
	token, key, err := s.credentials(cfg)
	if err != nil {
		return nil, err
	}
	if token+key+s.cert == "" && cfg.LocalKey != nil {
		key = cfg.LocalKey(c.Addrs[0])
	}
	c.APIKey = key
	if token != "" {
		c.Token = func() (string, error) { return token, nil }
	}
	if s.encrypts() {
		c.TLS, err = s.tlsConfig()
		if err != nil {
			return nil, err
		}
	}
	for _, one := range c.Addrs {
		if token+key != "" && c.TLS == nil && !onLoopback(one) {
			return nil, usagef("credentials would be sent to %s in the clear; enable TLS with --tls-ca", one)
		}
	}
	return client.New(c)
}

func (s secure) encrypts() bool { return s.ca+s.cert+s.key != "" }

func (s secure) tlsConfig() (*tls.Config, error) {
	if (s.cert == "") != (s.key == "") {
		return nil, usagef("--tls-cert and --tls-key must be given together")
	}
	if s.ca == systemCAs {
		s.ca = ""
	}
	files, err := reload.OpenTLS(reload.TLSFiles{Cert: s.cert, Key: s.key, CA: s.ca}, nil)
	if err != nil {
		return nil, usagef("--tls-ca, --tls-cert or --tls-key: %w", err)
	}
	loaded := files.Get()
	return &tls.Config{MinVersion: tls.VersionTLS12, ServerName: s.serverName, RootCAs: loaded.CAs, Certificates: loaded.Certificates}, nil
}

// credentials returns the token or the API key to send to the edge, if any. Flags take precedence over environment
// variables.
func (s secure) credentials(cfg Config) (token, key string, err error) {
	if s.tokenFile+s.keyFile == "" {
		s.tokenFile, s.keyFile = cfg.Getenv(cfg.variable("TOKEN_FILE")), cfg.Getenv(cfg.variable("API_KEY_FILE"))
	}
	if s.tokenFile+s.keyFile == "" {
		token, key = cfg.Getenv(cfg.variable("TOKEN")), cfg.Getenv(cfg.variable("API_KEY"))
	}
	if s.tokenFile != "" {
		if token, err = secret(s.tokenFile); err != nil {
			return "", "", usagef("--token-file: %w", err)
		}
	}
	if s.keyFile != "" {
		if key, err = secret(s.keyFile); err != nil {
			return "", "", usagef("--api-key-file: %w", err)
		}
	}
	if token != "" && key != "" {
		return "", "", usagef("cannot use both a token and an API key; give one or the other")
	}
	return token, key, nil
}

// secret reads a file that contains only a secret.
func secret(file string) (string, error) {
	raw, err := reload.ReadText(file)
	if err != nil {
		return "", err
	}
	text := strings.TrimSpace(string(raw))
	if text == "" || strings.ContainsAny(text, " \t\r\n") {
		return "", errors.New(file + " must contain only the secret, as a single word")
	}
	return text, nil
}

func onLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

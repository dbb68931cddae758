package devbroker

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Secure makes the brokers listen at two more addresses each, encrypted, where
// clients have to say who they are, and may do only what ACLs allow. Who comes to
// the usual addresses, on this machine, may do all.
type Secure struct {
	// Cert and Key are what brokers show, CA the authority of clients' certificates;
	// PEM files, the key in PKCS #8.
	Cert, Key, CA string
	// Users are the names of SCRAM-SHA-512, with their passwords.
	Users map[string]string
}

// SASLBootstrap returns the addresses where clients show a name and a password.
func (k *Kafka) SASLBootstrap() string {
	return k.addressesOf(func(n *node) string { return n.secure[0] })
}

// TLSBootstrap returns the addresses where clients show a certificate.
func (k *Kafka) TLSBootstrap() string {
	return k.addressesOf(func(n *node) string { return n.secure[1] })
}

func (k *Kafka) addressesOf(of func(*node) string) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var out []string
	for _, n := range k.nodes {
		out = append(out, of(n))
	}
	return strings.Join(out, ",")
}

// addTo gives a node its secure addresses. It returns the settings for them,
// besides others.
func (s *Secure) addTo(n *node, addrs []string, more map[string]string) (map[string]string, error) {
	var store bytes.Buffer
	for _, file := range []string{s.Key, s.Cert} {
		raw, err := os.ReadFile(file) //nolint:gosec // named by the test
		if err != nil {
			return nil, err
		}
		store.Write(raw)
	}
	if err := os.MkdirAll(n.dir, 0o750); err != nil {
		return nil, err
	}
	keystore := filepath.Join(n.dir, "keystore.pem")
	if err := os.WriteFile(keystore, store.Bytes(), 0o600); err != nil {
		return nil, err
	}
	n.secure = addrs
	for _, name := range slices.Sorted(maps.Keys(s.Users)) {
		n.formatArgs = append(n.formatArgs, "--add-scram", fmt.Sprintf("SCRAM-SHA-512=[name=%s,password=%s]", name, s.Users[name]))
	}
	p := map[string]string{
		"listeners":                                         "BROKER://" + n.addr + ",CONTROLLER://" + n.controller + ",SASL://" + addrs[0] + ",MTLS://" + addrs[1],
		"advertised.listeners":                              "BROKER://" + n.addr + ",SASL://" + addrs[0] + ",MTLS://" + addrs[1],
		"listener.security.protocol.map":                    "BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_SSL,MTLS:SSL",
		"sasl.enabled.mechanisms":                           "SCRAM-SHA-512",
		"listener.name.sasl.scram-sha-512.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
		"listener.name.mtls.ssl.client.auth":                "required",
		"ssl.keystore.type":                                 "PEM",
		"ssl.keystore.location":                             keystore,
		"ssl.truststore.type":                               "PEM",
		"ssl.truststore.location":                           s.CA,
		"authorizer.class.name":                             "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":                                       "User:ANONYMOUS;User:root",
	}
	maps.Copy(p, more)
	return p, nil
}

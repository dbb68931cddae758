package apachekafka

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Secure adds two TLS listeners to each broker, one for SASL and one for client certificates. Their
// clients must authenticate and are subject to ACLs. Clients of the plaintext loopback listener
// remain superusers.
type Secure struct {
	// Cert and Key are the PEM files of the brokers' certificate and PKCS #8 key. CA is the PEM
	// file of the CA that signs client certificates.
	Cert, Key, CA string
	// Users maps SCRAM-SHA-512 user names to passwords.
	Users map[string]string
}

// SASLBootstrap returns the addresses of the listeners that authenticate by user name and password.
func (k *Cluster) SASLBootstrap() string {
	return k.addressesOf(func(n *node) string { return n.secure[0] })
}

// TLSBootstrap returns the addresses of the listeners that authenticate by client certificate.
func (k *Cluster) TLSBootstrap() string {
	return k.addressesOf(func(n *node) string { return n.secure[1] })
}

func (k *Cluster) addressesOf(of func(*node) string) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var out []string
	for _, n := range k.nodes {
		out = append(out, of(n))
	}
	return strings.Join(out, ",")
}

// addTo assigns the addresses of the secure listeners to n. It returns the broker settings for
// those listeners, merged with the given overrides.
func (s *Secure) addTo(n *node, addrs []string, more map[string]string) (map[string]string, error) {
	var store bytes.Buffer
	for _, file := range []string{s.Key, s.Cert} {
		raw, err := os.ReadFile(file)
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
		"listeners": "BROKER://" + n.addr + ",CONTROLLER://" + n.controller + ",SASL://" + addrs[0] +
			",MTLS://" + addrs[1],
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

package edge

// TLSConfig names the files used for TLS. The server reloads them when they change; existing
// connections are not affected.
type TLSConfig struct {
	// CertFile is a PEM file with the server's certificate and any intermediates. If it is empty,
	// TLS is off.
	CertFile string
	// KeyFile is a PEM file with the private key for CertFile.
	KeyFile string
	// ClientCAFile is a PEM file of CA certificates. If it is set, clients must present a
	// certificate signed by one of these CAs.
	ClientCAFile string
}

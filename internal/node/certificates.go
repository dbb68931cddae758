package node

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// expiryNotice is how long before its expiry a certificate becomes a problem.
const expiryNotice = 14 * 24 * time.Hour

// certificates are the TLS files of one use in a process.
type certificates struct {
	use, remedy string
	// current returns the contents that the process uses, which are not those on the disk if a renewal has gone wrong.
	current func() *reload.TLS
}

// watchCertificates returns all certificates that the process loads. Their users report files that are unusable at the
// start. A failed renewal is logged here too, because a user notices it only at its next handshake.
func (c Config) watchCertificates() (all []certificates) {
	watch := func(use string, files reload.TLSFiles) {
		if f, err := reload.OpenTLS(files, c.Logger); err == nil {
			const remedy = "replace the file; if that is done, the log of that process says why it is not used"
			all = append(all, certificates{use, remedy, f.Get})
		}
	}
	if e := c.Platform.GetEdge().GetTls(); c.Roles.Edge || c.Roles.Portal {
		watch("edge.tls", reload.TLSFiles{Cert: e.GetCert(), Key: e.GetKey(), CA: e.GetClientCa()})
	}
	if t := c.Cluster.Tunnel; !c.Cluster.Off && (c.Roles.Edge || c.Roles.Processor) {
		watch("the tunnel", reload.TLSFiles{Cert: t.Cert, Key: t.Key, CA: t.CA, DNSName: c.platformName()})
	}
	for _, t := range c.openedTargets() {
		watch("storage target "+t.GetName(), pgclient.TLSFiles(t.GetDsn()))
	}
	// A client of the brokers reads its files only once, and some clients live as long as the process.
	brokers := c.Platform.Security().TLSFiles()
	brokers.Key = "" // kafka.extra may have its password
	if f, err := reload.OpenTLS(brokers, nil); err == nil {
		const remedy = "replace the file, and restart that process"
		atStart := f.Get()
		all = append(all, certificates{"kafka.security", remedy, func() *reload.TLS { return atStart }})
	}
	return all
}

// problems returns a problem for each file that has expired or will soon.
func (c certificates) problems(now time.Time) (problems []*rkcyv1.Problem) {
	expiring := c.current().Expiring
	for _, file := range slices.Sorted(maps.Keys(expiring)) {
		cert := expiring[file]
		kind, verb, since := health.CertificateExpiring, "expires", cert.NotAfter.Add(-noticeOf(cert))
		if now.After(cert.NotAfter) {
			kind, verb, since = health.CertificateExpired, "expired", cert.NotAfter
		}
		if now.After(since) {
			p := kind.New(fmt.Sprintf("the certificate %q in %s, for %s, %s at %s",
				cert.Subject, file, c.use, verb, cert.NotAfter.UTC().Format(time.RFC3339)), c.remedy)
			p.SinceMs = quantity.FloorUnixMs(since)
			problems = append(problems, p)
		}
	}
	return problems
}

// noticeOf leaves a short-lived certificate alone until its automatic renewal is overdue. Otherwise, even a new one could
// be a problem.
func noticeOf(cert *x509.Certificate) time.Duration {
	return min(expiryNotice, cert.NotAfter.Sub(cert.NotBefore)/4)
}

package node

import (
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
)

func TestCertificatesInUseAreReportedBeforeTheyExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		ca, err := devtls.New(t.TempDir()) // it lasts a day
		must(err)
		ca.Expires = time.Now().Add(90 * day)
		own, err := ca.Node("own", "rpg.dev")
		must(err)
		platform, err := platformfile.Parse(fmt.Appendf(nil, `name: rpg
edge: {tls: {cert: %[1]q, key: %[2]q}}
kafka: {security: {cert: %[1]q, key: %[2]q}}
storage: {targets: [{name: main, dsn: "postgres://db/rpg?sslcert=%[1]s&sslkey=%[2]s"}]}
`, own.Cert, own.Key), "test")
		must(err)
		tunnel := peers.TunnelConfig{Cert: own.Cert, Key: own.Key, CA: ca.CertFile}
		var log strings.Builder
		watched := Config{
			Platform: platform, Roles: AllRoles(), Cluster: peers.Config{Tunnel: tunnel}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		}.watchCertificates()
		after := func(d time.Duration, want ...string) {
			t.Helper()
			time.Sleep(d)
			var got []string
			for _, c := range watched {
				got = append(got, health.Texts(c.problems(time.Now()))...)
			}
			if !slices.EqualFunc(got, want, strings.Contains) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		const expiredCA = `critical: the certificate "CN=authority"`
		after(12 * time.Hour)
		after(8*time.Hour, `warning: the certificate "CN=authority"`)
		after(75*day, expiredCA)
		after(day, "edge.tls, expires", expiredCA, "tunnel, expires", "main, expires", "kafka.security, expires")

		// Without its key, the new certificate is not used. Only the key of the database is not checked.
		key, err := os.ReadFile(own.Key)
		must(err)
		ca.Expires = time.Now().Add(90 * day)
		_, err = ca.Node("own", "rpg.dev")
		must(err)
		must(os.WriteFile(own.Key, key, 0o600))
		after(14*day, "edge.tls, expired", expiredCA, "tunnel, expired", "kafka.security, expired")
		if !strings.Contains(log.String(), "private key does not match") {
			t.Errorf("the log does not say why the certificate is not used:\n%s", &log)
		}
		_, err = ca.Node("own", "rpg.dev")
		must(err)
		after(day, expiredCA, "kafka.security, expired")
	})
}

// Tools such as cert-manager renew a certificate after two thirds of its lifetime.
func TestTimelyRenewalIsNoProblem(t *testing.T) {
	for _, days := range []int{1, 10, 14, 30, 90} {
		cert := &x509.Certificate{NotAfter: time.Time{}.AddDate(0, 0, days)}
		if notice := noticeOf(cert); notice >= cert.NotAfter.Sub(cert.NotBefore)/3 {
			t.Errorf("a certificate for %d days is a problem for the last %v", days, notice)
		}
	}
}

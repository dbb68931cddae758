package compose

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// The parts of deploy.yaml. product.sh serves the bucket.
const (
	oneServer  = "domain: " + domain + "\nenvironment: {GREETING: hello}\ntrusted_proxies: [127.0.0.9]\n"
	withBucket = "backups: {bucket: 'http://127.0.0.1:9000/backups/shop', every: 1h}\n"
	withThree  = `servers:
  - {docker: "ssh://root@shop.localhost", address: 10.0.0.1}
  - {docker: "ssh://root@two.localhost", address: 10.0.0.2}
  - {docker: "ssh://root@three.localhost", address: 10.0.0.3}
`
)

type step struct {
	name string
	run  func(*ledger)
}

// TestLifetime follows a project from its deployment with version 0.1.0 to the loss of one of three servers. Each step
// builds on the one before, and ends with an audit.
func TestLifetime(t *testing.T) {
	l := &ledger{project: openProject(t, "old")}
	steps := []step{
		{name: "version 0.1.0", run: deployReleased},
		{name: "an upgrade", run: upgrade},
		{name: "operations", run: operate},
		{name: "a release", run: deployNewFunction},
		{name: "a rollback", run: rollBackWithPendingTimer},
		{name: "an undo", run: undoRelease},
		{name: "broken versions", run: deployBrokenVersions},
		{name: "a bucket", run: addBucket},
		{name: "a lost server", run: restoreFromBucket},
		{name: "three servers", run: grow},
		{name: "a lost first server", run: replaceFirstServer},
	}
	if from := os.Getenv("RKCY_TEST_FROM"); from != "" {
		i := slices.IndexFunc(steps, func(s step) bool { return s.name == from })
		if i < 0 {
			t.Skipf("%q is not one of its steps", from)
		}
		steps = steps[i:]
		l.connect()
		l.recount()
	}
	for _, step := range steps {
		t.Logf("step %q", step.name)
		step.run(l)
		l.audit()
	}
	for _, server := range []int{3, 2, 1} {
		l.destroy(server)
	}
}

func deployReleased(l *ledger) {
	l.write("deploy.yaml", "domain: "+domain+"\n")
	l.must("make deploy")
	l.connect()
	l.open()
	l.load(l.t.Context())()
	// That version logs the key of a request that has been canceled, which shows that the test can notice it.
	l.sendSecrets()
	if !strings.Contains(l.must("podman logs shop-caddy-1"), l.adminKey) {
		l.t.Error("Caddy has not logged the admin's key, so the search for secrets in the logs proves nothing")
	}
	l.must("go tool rkcy compose up --detach --no-deps --force-recreate --wait caddy")
	l.await("Caddy is back", func() error {
		_, err := l.request(l.t.Context(), "GET", "/readyz", "", "")
		return err
	})
}

func upgrade(l *ledger) {
	checkout, err := os.Getwd()
	if err != nil {
		l.t.Fatal(err)
	}
	// There is no module proxy here, and the checkout has the checksums of all that it needs.
	l.must(fmt.Sprintf("go mod edit -replace github.com/rocketcycle/rocketcycle=%[1]s && sort -u -o go.sum go.sum %[1]s/go.sum && "+
		"GOPROXY=off GOFLAGS=\"$(go env GOFLAGS) -mod=mod\" go list -deps . tool >/dev/null && make generate", checkout))
	if !strings.Contains(l.read("compose.yaml"), "GREETING") {
		l.edit("compose.yaml", "    RKCY_ENVIRONMENT: prod\n", "    RKCY_ENVIRONMENT: prod\n    GREETING: hello\n")
	}
	l.refuses("make deploy", "GREETING: hello")
	l.edit("compose.yaml", "    GREETING: hello\n", "")
	l.write("deploy.yaml", oneServer)

	const volumes = "podman volume ls --format '{{.Name}} {{.CreatedAt}}' | sort"
	before := l.must(volumes)
	deployUnderLoad(l)
	if now := l.must(volumes); now != before {
		l.t.Errorf("the volumes were:\n%sand are:\n%s", before, now)
	}
	l.must("rm compose.yaml Dockerfile && grep -q ^rollback: GNUmakefile && ls backups/2*/manifest.json")
	l.must("go tool rkcy compose exec -T app printenv GREETING")
	l.commit()
	l.must("make deploy") // the later steps expect each commit to have been deployed
}

func addBucket(l *ledger) {
	l.must("go tool rkcy compose run --rm --entrypoint touch cli -d '27 hours ago' /backups/.copied")
	l.refuses("make status", "has left the server")
	l.write("deploy.yaml", oneServer+withBucket)
	l.write("secrets/bucket.id", "\uFEFFbucket-id\r\n")
	l.write("secrets/bucket.secret", "bucket-secret\n")
	// This backup must expire in the bucket, although it is still on the server.
	l.must("go tool rkcy compose run --rm --entrypoint sh cli -c " +
		`'cp -r $(ls -d /backups/2* | tail -n 1) /backups/2001-01-01 && touch -d "8 days ago" /backups/2001-01-01/*'`)
	deployUnderLoad(l)
	list := l.must("go tool rkcy compose run --rm bucket list")
	if !strings.Contains(list, "before-release") || strings.Contains(list, "2001-") {
		l.t.Fatalf("the bucket must have the backups of this week only:\n%s", list)
	}
	err := filepath.WalkDir(filepath.Join(l.dir, "../s3"), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		if strings.Contains(string(content), "PGDMP") {
			return errors.New(path + " has a dump in the clear")
		}
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

func restoreFromBucket(l *ledger) {
	l.must("make backups && rm -r backups")
	l.destroy(1)
	l.refuses("make deploy", "--restore bucket")
	out := l.must("go tool rkcy deploy --restore bucket")
	l.t.Log(out)
	l.connect()
	l.audit()
	l.load(l.t.Context())()
}

func grow(l *ledger) {
	l.write("deploy.yaml", oneServer+withBucket+withThree)
	if !strings.Contains(l.read("platform.yaml"), "replication_factor") {
		l.write("platform.yaml", l.read("platform.yaml")+"replication_factor: 3\n")
	}
	deployUnderLoad(l)
	onlyCaddyIsPublic(l.project)
	serversNeedCertificates(l.project)
	l.cli("status --callers")
	settings := l.must("podman exec two-kafka-1 cat /tmp/server.properties")
	if !strings.Contains(settings, "state.log.replication.factor=3") {
		l.t.Errorf("the broker's settings are:\n%s", settings)
	}
}

// serversNeedCertificates connects as a neighbor in the private network would, with the database's password.
func serversNeedCertificates(p *project) {
	for mode, want := range map[string]string{"disable": "no pg_hba.conf entry", "require": "requires a valid client certificate"} {
		p.refuses("PGPASSWORD=$(cat secrets/postgres.password) psql -c 'SELECT 1' 'postgres://app@10.0.0.1/app?sslmode="+mode+"'", want)
	}
	for _, address := range []string{"10.0.0.1:9092", "10.0.0.2:9093"} {
		ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
		defer cancel()
		asked := false
		dialer := tls.Dialer{NetDialer: new(net.Dialer), Config: &tls.Config{
			InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, // in later versions, the client learns of a refusal only afterwards
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				asked = true
				return new(tls.Certificate), nil
			},
		}}
		if _, err := dialer.DialContext(ctx, "tcp", address); err == nil || !asked {
			p.t.Errorf("Kafka at %s must ask for a certificate, and refuse a client without one; got %t, %v", address, asked, err)
		}
	}
}

func replaceFirstServer(l *ledger) {
	l.load(l.t.Context())() // no backup has these transfers
	l.destroy(1)
	l.refuses("go tool rkcy deploy --restore bucket", "deploy without it")
	out := l.must("make -s deploy")
	l.t.Log(out)
	if !strings.Contains(out, "the database was empty") {
		l.t.Error("the deployment has not restored the database")
	}
	l.connect()
	l.audit()

	// The new broker must be a full member, with a vote.
	stop := l.load(l.t.Context())
	l.must("podman stop --time 0 two-kafka-1 two-app-1")
	l.awaitProgress()
	l.t.Logf("without the second broker and program, the slowest transfer took %v", stop())
	l.must("go tool rkcy compose --server 2 up --detach --wait kafka app")
}

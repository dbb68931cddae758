package compose

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/disk"
)

// TestProduct follows a new project from its first deployment to three servers. Each step builds on the one before.
func TestProduct(t *testing.T) {
	dir := os.Getenv("RKCY_TEST_PROJECT")
	if dir == "" {
		t.Skip(`"make check-compose" runs this test`)
	}
	p := &project{t: t, dir: dir}
	volumes := disk.New(t, "/var/lib/containers/storage/volumes", "8G")

	t.Log("first deployment")
	p.edit("deploy.yaml", `domain: ""`, "domain: "+domain)
	p.must("make deploy")
	p.connect()
	onlyCaddyIsPublic(p)
	grpcPassesTheProxy(p)
	l := newLedger(p)
	t.Run("browser", func(t *testing.T) { signUpAndWatch(t, p) })
	l.load(t.Context())()
	l.audit()

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"a second version", func() { deployNewField(l) }},
		{"broken versions", func() { deployBrokenVersions(l) }},
		{"power losses", func() { losePower(l, volumes) }},
		{"a lost disk", func() { restoreOnNewServer(l, volumes) }},
		{"three servers", func() { grow(l) }},
	} {
		t.Log(step.name)
		step.run()
		l.audit()
	}
}

func onlyCaddyIsPublic(p *project) {
	for line := range strings.Lines(p.must("ss --listening --tcp --udp --numeric --no-header")) {
		local := strings.Fields(line)[4]
		address, _ := netip.ParseAddrPort(local)
		private := address.Addr().Unmap().IsLoopback() || address.Addr().Unmap().IsPrivate()
		if !private && local != "*:80" && local != "*:443" {
			p.t.Errorf("other machines can reach %s", local)
		}
	}
	admin := p.adminKey
	defer func() { p.adminKey = admin }()
	if _, err := p.request(p.t.Context(), http.MethodGet, "/v1/platform/status", "", ""); err == nil {
		p.t.Error("the proxy serves the admin API")
	}
	p.adminKey = ""
	if _, err := p.request(p.t.Context(), http.MethodPost, "/v1/accounts", "", `{"balance": 9}`); err == nil {
		p.t.Error("a stranger has created an account")
	}
	const portal = "curl --silent --output /dev/null --write-out '%{http_code}' 127.0.0.1:11372/v1/platform/status"
	if without, with := p.must(portal), p.must(portal+" --header X-Api-Key:"+admin); without != "401" || with != "200" {
		p.t.Errorf("the portal responds with %s without the admin's key, and with %s to it", without, with)
	}
}

func grpcPassesTheProxy(p *project) {
	c, err := client.New(client.Config{Addrs: []string{"127.0.0.1:443"}, TLS: p.tls, APIKey: p.adminKey})
	if err != nil {
		p.t.Fatal(err)
	}
	defer c.Close()
	request := &edgev1.ReadRequest{Concern: "account", Keys: []string{"a"}}
	for range 3 { // the later calls share a stream
		if _, err := edgev1.NewReadServiceClient(c).Read(p.t.Context(), request); err != nil {
			p.t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func deployNewField(l *ledger) {
	l.edit("proto/shop/v1/app.proto", "int64 balance = 2;", "int64 balance = 2;\n  string motto = 9;")
	l.write("db/migrations/00009_motto.sql", "-- +goose Up\nALTER TABLE account ADD COLUMN motto text NOT NULL DEFAULT '';\n")
	l.must("make generate")
	stop := l.load(l.t.Context())
	l.must("make deploy")
	l.t.Logf("the slowest transfer took %v", stop())
	if _, err := l.request(l.t.Context(), http.MethodPost, "/v1/accounts", "", `{"id": "new", "motto": "onward"}`); err != nil {
		l.t.Fatal(err)
	}
	testkit.Eventually(l.t, "the new column is written", func() error {
		if got := l.sql("SELECT motto FROM account WHERE id = 'new'"); got != "onward" {
			return errors.New("it has " + got)
		}
		return nil
	})
}

func deployBrokenVersions(l *ledger) {
	const running = "podman inspect --format '{{.Image}} {{.State.Status}}' shop-app-1"
	before := l.must(running)
	for _, broken := range []struct{ file, text, want string }{
		{"db/migrations/00010_broken.sql", "-- +goose Up\nALTER TABLE missing ADD COLUMN a text;\n", "was not replaced"},
		{"crash.go", `package main; import "os"; func init() { if os.Args[1] == "run" { panic("crash") } }`, "is running again"},
	} {
		l.write(broken.file, broken.text)
		stop := l.load(l.t.Context())
		if out, err := l.run("make deploy"); err == nil || !strings.Contains(out, broken.want) {
			l.t.Fatalf("with %s, the deployment must fail and say %q:\n%s", broken.file, broken.want, out)
		}
		slowest := stop()
		l.t.Logf("with %s, the slowest transfer took %v", broken.file, slowest)
		if slowest > 2*time.Minute {
			l.t.Error("the deployment has waited for a timeout, although the program had exited")
		}
		l.must("rm " + broken.file)
		if now := l.must(running); now != before {
			l.t.Fatalf("the program is %q, and was %q", now, before)
		}
	}
}

// cutPower loses all that has not been synced. It then starts the containers as Docker does after a boot, in no order.
func cutPower(p *project, volumes *disk.Disk) {
	p.must("podman stop --all --time 0") // with SIGKILL, so nothing is synced
	volumes.CutPower()
	volumes.RestorePower()
	p.must("podman start --all --filter restart-policy=unless-stopped")
}

func losePower(l *ledger, volumes *disk.Disk) {
	stop := l.load(l.t.Context())
	for range 3 {
		cutPower(l.project, volumes)
		l.awaitProgress()
	}
	l.t.Logf("the slowest transfer took %v", stop())
}

func restoreOnNewServer(l *ledger, volumes *disk.Disk) {
	l.must("go tool rkcy compose run --rm backup now")
	l.must("make backups")
	var backedUp [clients]int64
	for i := range backedUp {
		backedUp[i] = l.acknowledged[i].Load()
	}
	losePowerWithoutSyncs(l, volumes) // the server is about to be discarded anyway
	for i, n := range backedUp {
		l.acknowledged[i].Store(n)
	}

	l.must("go tool rkcy compose down --volumes")
	l.must("go tool rkcy deploy --restore $(ls -d backups/2* | tail -n 1)")
	l.connect()
	l.load(l.t.Context())()
}

// losePowerWithoutSyncs is the negative control: if the broker only pretends to sync, a power loss must lose transfers.
func losePowerWithoutSyncs(l *ledger, volumes *disk.Disk) {
	override := filepath.Join(l.t.TempDir(), "override.yaml")
	if err := os.WriteFile(override, []byte("services: {kafka: {environment: {LD_PRELOAD: libeatmydata.so}}}"), 0o600); err != nil {
		l.t.Fatal(err)
	}
	l.must("OVERRIDE=" + override + " go tool rkcy compose up --detach --wait kafka")
	ctx, giveUp := context.WithCancel(l.t.Context())
	defer giveUp()
	stop := l.load(ctx)
	acknowledged := l.total()
	giveUp() // a later transfer would make up for a lost one
	cutPower(l.project, volumes)
	stop()
	l.must("go tool rkcy compose up --detach --wait postgres")
	time.Sleep(45 * time.Second) // after a real power loss, the database has caught up by now
	// The database may have transfers that the log has lost. The platform must then have stopped.
	status, _ := l.run("make status")
	stored, logIsDamaged := l.stored(), strings.Contains(status, "log recover")
	if stored >= acknowledged && !logIsDamaged {
		l.t.Fatalf("all %d transfers have survived without syncs, so the test of power losses proves nothing:\n%s", acknowledged, status)
	}
	l.t.Logf("without syncs, the database has %d of %d transfers; the log is damaged: %t", stored, acknowledged, logIsDamaged)
}

func grow(l *ledger) {
	l.write("deploy.yaml", "domain: "+domain+`
servers:
  - {docker: "ssh://root@shop.localhost", address: 10.0.0.1}
  - {docker: "ssh://root@two.localhost", address: 10.0.0.2}
  - {docker: "ssh://root@three.localhost", address: 10.0.0.3}
`)
	l.write("platform.yaml", l.read("platform.yaml")+"replication_factor: 3\n")
	stop := l.load(l.t.Context())
	l.must("make deploy")
	l.t.Logf("the slowest transfer took %v", stop())
	onlyCaddyIsPublic(l.project)
	l.audit()

	// The first broker was the only one that had the data, and the only voter.
	stop = l.load(l.t.Context())
	l.must("podman stop --time 0 shop-kafka-1 shop-app-1")
	l.awaitProgress()
	l.t.Logf("without the first broker and program, the slowest transfer took %v", stop())
	l.must("go tool rkcy compose up --detach --wait kafka app")
}

package compose

import (
	"context"
	"net/http"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/smtptest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/disk"
)

// TestNewProject follows a new project with accounts, on one server without a bucket, through the loss of its power and
// of its disk.
func TestNewProject(t *testing.T) {
	l := &ledger{project: openProject(t, "new")}
	l.destroy(1)
	volumes := disk.New(t, "/var/lib/containers/storage/volumes", "8G")
	t.Cleanup(func() { _ = exec.Command("podman", "rm", "--all", "--force", "--time=0").Run() }) // they use that disk

	t.Log("first deployment")
	l.must("rm -rf backups")
	mail := smtptest.Start(t, smtptest.Config{})
	l.write("deploy.yaml", "domain: "+domain+"\nenvironment: {SMTP_ADDR: '"+mail.Addr+"', SMTP_FROM: shop@example.com}\n")
	if out := l.must("make -s deploy"); strings.Count(out, "\n") > 15 {
		t.Errorf("the deployment must print only its steps:\n%s", out)
	}
	l.connect()
	onlyCaddyIsPublic(l.project)
	grpcPassesTheProxy(l.project)
	l.open()
	t.Run("browser", func(t *testing.T) { signUpAndWatch(t, l.project, mail) })
	l.load(t.Context())()
	l.audit()

	t.Log("power losses")
	losePower(l, volumes)
	l.audit()

	t.Log("a lost disk")
	restoreOnNewServer(l, volumes)
	l.audit()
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
	l.must("make backups")
	var backedUp [clients]int64
	for i := range backedUp {
		backedUp[i] = l.acknowledged[i].Load()
	}
	losePowerWithoutSyncs(l, volumes) // the server is about to be discarded anyway
	for i, n := range backedUp {
		l.acknowledged[i].Store(n)
	}

	l.destroy(1)
	l.refuses("make deploy", "deploy --restore backups/")
	l.must("go tool rkcy deploy --restore $(ls -d backups/2* | tail -n 1)")
	l.connect()
	l.load(l.t.Context())()
}

// losePowerWithoutSyncs is the negative control: if the broker only pretends to sync, a power loss must lose transfers.
func losePowerWithoutSyncs(l *ledger, volumes *disk.Disk) {
	l.write("compose.override.yaml", "services: {kafka: {environment: {LD_PRELOAD: libeatmydata.so}}}")
	l.must("go tool rkcy compose up --detach --wait kafka; rm compose.override.yaml")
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

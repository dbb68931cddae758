package compose

import (
	"context"
	"net/http"
	"strings"
)

// userToken stands for the token of an end user.
const userToken = "eyJhbGciOi.the-token-of-a-user"

// operate uses the service "cli" as the guides describe it, and changes the secrets.
func operate(l *ledger) {
	for args, want := range map[string]string{
		"status --callers":                "key:admin",
		"status --nodes":                  "edge",
		"edge read account id=payer0":     "payer0",
		"txn list --ended --caller admin": "committed",
		"db backup backups/by-hand":       "done",
	} {
		if out := l.cli(args); !strings.Contains(out, want) {
			l.t.Errorf("%s must print %q:\n%s", args, want, out)
		}
	}
	l.must("go tool rkcy compose exec -T backup rm -r /backups/by-hand")
	l.refuses("go tool rkcy compose run --rm cli txn cancel 0199f3a0-5c1e-7c44-9d7e-3f2d5b6a7c8d --reason test", "not found")
	onlyCaddyIsPublic(l.project)
	grpcPassesTheProxy(l.project)
	l.sendSecrets()
	onlyTrustedProxiesNameClients(l.project)

	l.must("rm -rf ../colleague && cp -a secrets ../colleague && mkdir -p secrets/payments && date >secrets/payments/key")
	l.must("make deploy && go tool rkcy compose exec -T app cat /secrets/payments/key")
	l.must("mv secrets ../ours && mv ../colleague secrets")
	defer l.must("rm -r secrets && mv ../ours secrets")
	l.refuses("make deploy", "out of date")
}

// onlyTrustedProxiesNameClients subscribes through the proxy that deploy.yaml names, and from another address. Caddy logs
// the client of a subscription that is closed.
func onlyTrustedProxiesNameClients(p *project) {
	for from, want := range map[string]string{"127.0.0.9": "198.51.100.1", "127.0.0.8": "127.0.0.8"} {
		p.must("curl --silent --insecure --no-buffer --max-time 10 --header X-Api-Key:$(cat admin.key) --interface " + from +
			" --header X-Forwarded-For:198.51.100.1 --resolve " + domain + ":443:127.0.0.1" +
			" https://" + domain + "/v1/instances/account/payee0:subscribe | grep -q payee0")
		p.await("Caddy has logged the client", func() error {
			_, err := p.run(`podman logs shop-caddy-1 2>&1 | grep '"remote_ip":"` + from + `"' | grep -q '"client_ip":"` + want + `"'`)
			return err
		})
	}
	p.must("go tool rkcy compose exec -T app printenv RKCY_EDGE_TRUSTED_PROXIES | grep -q 127.0.0.9")
}

// sendSecrets makes a request that Caddy logs: a subscription that its client closes. It has a key, and a token in the
// header that WebSockets use.
func (p *project) sendSecrets() {
	p.t.Helper()
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+domain+"/v1/instances/account/payer0:subscribe", nil)
	if err != nil {
		p.t.Fatal(err)
	}
	r.Header.Set("X-Api-Key", p.adminKey)
	r.Header.Set("Sec-WebSocket-Protocol", "bearer."+userToken)
	response, err := p.web.Do(r)
	if err != nil {
		p.t.Fatal(err)
	}
	_, err = response.Body.Read(make([]byte, 1))
	cancel()
	_ = response.Body.Close()
	if err != nil || response.StatusCode != http.StatusOK {
		p.t.Fatalf("the subscription: %s, %v", response.Status, err)
	}
	p.await("Caddy has logged the request", func() error {
		_, err := p.run("podman logs shop-caddy-1 2>&1 | grep -q payer0:subscribe")
		return err
	})
}

// logsHaveNoSecret searches the logs of all containers.
func (p *project) logsHaveNoSecret() {
	p.t.Helper()
	logs := p.must("podman ps --all --quiet | xargs podman logs --names")
	secrets := strings.Fields(p.must("cat secrets/*.password secrets/*.key secrets/*.keys"))
	for _, secret := range append(secrets, p.adminKey, userToken, "bucket-secret", "PRIVATE KEY") {
		for line := range strings.Lines(logs) {
			if strings.Contains(line, secret) {
				p.t.Fatalf("a log has a secret: %s", line)
			}
		}
	}
}

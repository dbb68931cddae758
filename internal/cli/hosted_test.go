package cli_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// tokenLifetime is short, so that the platform outlives its first tokens.
const tokenLifetime = 30 * time.Second

// hostedKafka is an Apache Kafka broker with a topic policy and ACLs, and the OAuth 2.0 server whose tokens it verifies.
type hostedKafka struct {
	servers
	t     *testing.T
	key   *rsa.PrivateKey
	rules string       // the file of the policy
	admin *kafka.Admin // a superuser
}

func (h *hostedKafka) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// restrict replaces the rules of the policy, apart from the message limit.
func (h *hostedKafka) restrict(rules ...string) {
	h.check(os.WriteFile(h.rules, []byte("max.message.bytes 0 2097152\n"+strings.Join(rules, "\n")), 0o600))
}

func (h *hostedKafka) token(subject string) (string, time.Time, error) {
	expires := time.Now().Add(tokenLifetime)
	token := jwt.NewWithClaims(jwt.SigningMethodRS256,
		jwt.MapClaims{"iss": "test", "aud": "kafka", "sub": subject, "iat": time.Now().Unix(), "exp": expires.Unix()})
	token.Header["kid"] = "1"
	text, err := token.SignedString(h.key)
	return text, expires, err
}

// ServeHTTP serves the key set, and the token endpoint for client credentials.
func (h *hostedKafka) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	if r.URL.Path == "/keys" {
		_, _ = fmt.Fprintf(w, `{"keys": [{"kty": "RSA", "kid": "1", "e": "AQAB", "n": %q}]}`,
			base64.RawURLEncoding.EncodeToString(h.key.N.Bytes()))
		return
	}
	client, secret, _ := r.BasicAuth()
	token, _, err := h.token(client)
	if err != nil || secret != "sesame" || r.PostFormValue("grant_type") != "client_credentials" || r.PostFormValue("scope") != "log" ||
		r.PostFormValue("audience") != "kafka" {
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = fmt.Fprint(w, `{"error": "invalid_client"}`)
		return
	}
	_, _ = fmt.Fprintf(w, `{"access_token": %q, "token_type": "Bearer", "expires_in": %.0f}`, token, tokenLifetime.Seconds())
}

func newHostedKafka(t *testing.T) *hostedKafka {
	if testing.Short() {
		t.Skip("SKIPPED, NOT TESTED: Apache Kafka, for -short")
	}
	childproc.Need(t, "java")
	childproc.Need(t, "mvn")
	dir := t.TempDir()
	h := &hostedKafka{t: t, rules: filepath.Join(dir, "rules")}
	h.restrict()
	ca, err := devtls.New(dir)
	h.check(err)
	files, err := ca.Server("broker")
	h.check(err)
	h.key, err = rsa.GenerateKey(rand.Reader, 2048)
	h.check(err)
	issuer := httptest.NewServer(h)
	t.Cleanup(issuer.Close)
	t.Setenv("JAVA_TOOL_OPTIONS", "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls="+issuer.URL+"/keys")
	const listener, classes = "listener.name.sasl.oauthbearer.", "org.apache.kafka.common.security.oauthbearer."
	cluster, err := apachekafka.Start(t.Context(), apachekafka.Config{
		HeapMB: 384, TopicRules: h.rules, Secure: &apachekafka.Secure{Cert: files.Cert, Key: files.Key, CA: ca.CertFile},
		Properties: map[string]string{
			"sasl.enabled.mechanisms":                       "OAUTHBEARER",
			"sasl.oauthbearer.jwks.endpoint.url":            issuer.URL + "/keys",
			"sasl.oauthbearer.expected.audience":            "kafka",
			"sasl.oauthbearer.expected.issuer":              "test",
			"sasl.oauthbearer.clock.skew.seconds":           "0",
			"connections.max.reauth.ms":                     "3600000", // with any limit, a session also ends when its token expires
			"broker.session.timeout.ms":                     "60000",
			listener + "sasl.jaas.config":                   classes + "OAuthBearerLoginModule required;",
			listener + "sasl.server.callback.handler.class": classes + "OAuthBearerValidatorCallbackHandler",
		},
	})
	h.check(err)
	t.Cleanup(func() { h.check(cluster.KillBroker(0)); h.check(cluster.Close()) })
	h.admin, err = kafka.NewAdmin(kafka.Config{Bootstrap: cluster.Bootstrap()})
	h.check(err)
	t.Cleanup(h.admin.Close)
	h.servers = servers{postgres: devpostgres.Test(t).NewDatabase(t), file: filepath.Join(dir, "platform.yaml")}
	secret := filepath.Join(dir, "secret")
	h.check(os.WriteFile(secret, []byte("sesame"), 0o600))
	h.check(os.WriteFile(h.file, fmt.Appendf(nil, `name: hosted
development: true
storage: {targets: [{name: main, dsn: %q}]}
kafka:
  bootstrap: %q
  max_message_bytes: 2MiB
  security:
    ca: %q
    mechanism: OAUTHBEARER
    token_url: %s/token
    username: hosted-admin
    password_file: %q
    token_parameters: {scope: log, audience: kafka}
    extensions: {logicalCluster: one}
`, h.postgres, cluster.SASLBootstrap(), ca.CertFile, issuer.URL, secret), 0o600))
	h.want(t, 0, nil, "platform", "acls", "--apply", "--set", "kafka.security.username=root")
	return h
}

// An installation, a release and a recovery work on brokers that require tokens and restrict topics. What the brokers
// would refuse is refused before anything is published or deleted.
func TestHostedKafka(t *testing.T) {
	h := newHostedKafka(t)
	h.want(t, 3, []string{"invalid_client", "kafka.security"}, "platform", "show",
		"--set", "kafka.security.token_parameters={scope: other}")

	t.Log("install, with minimum segments")
	h.restrict("segment.bytes 52428800 1073741824", "segment.ms 14400000 604800000")
	h.want(t, 3, []string{"kafka.max_message_bytes"}, "platform", "update", "--dry-run", "--set", "kafka.max_message_bytes=3MiB")
	h.want(t, 0, []string{"version 1"}, "platform", "update")
	h.want(t, 0, nil, "db", "migrate")
	wantSegments := func(want string) {
		t.Helper()
		const topic = "rkcy.hosted.dev.platform.response.0001"
		testkit.Eventually(t, "the segment settings", func() error {
			configs, err := h.admin.TopicConfigs(t.Context(), []string{topic})
			if got := configs[topic]["segment.bytes"] + " " + configs[topic]["segment.ms"]; err == nil && got != want {
				err = fmt.Errorf("got %s, want %s", got, want)
			}
			return err
		})
	}
	wantSegments("268435456 604800000") // only the refused setting is left out
	n, stop := h.node(t, node.AllRoles())
	firstTokenExpired := time.After(tokenLifetime)
	c := anna(t, connect(t, n))

	t.Log("release a program that has another Concern and another routing, and provides its own tokens")
	next := app()
	next.Concerns = append(next.Concerns, rpgv1.NewOffer(logic.Offer{}))
	next.KafkaToken = func(context.Context) (string, time.Time, error) { return h.token("hosted-admin") }
	h.want(t, 0, nil, "platform", "update", "--set", "concerns.player.partitions=2")
	root := cli.New(next)
	root.SetOut(t.Output())
	root.SetArgs([]string{"platform", "update", "--set", "routing=log", "-f", h.rewrite(t, "token_url", "# token_url").file})
	h.check(root.ExecuteContext(t.Context()))

	t.Log("roll it back, without any segment settings")
	h.restrict("segment.bytes", "segment.ms", "retention.ms")
	h.want(t, 3, []string{"refuse to change topic", "retention.ms=86400000 is not allowed"},
		"platform", "update", "--set", "concerns.player.retention.dead_letter=1d")
	h.want(t, 0, []string{"version 4"}, "platform", "update")
	<-firstTokenExpired
	h.removeProcessor(t)
	_, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p2", Username: "bert"}})
	h.check(err)
	db, err := pgx.Connect(t.Context(), h.postgres)
	h.check(err)
	defer func() { _ = db.Close(t.Context()) }()
	hasPlayer := func() error { return db.QueryRow(t.Context(), "SELECT 1 FROM player WHERE id = 'p2'").Scan(new(int)) }
	testkit.Eventually(t, "the database has the player", hasPlayer)
	stop()

	t.Log("destroy nothing unless the command can finish")
	for _, args := range [][]string{
		{"log", "recover", "--dry-run"}, {"log", "recover", "--yes", "--reason", "test"}, {"platform", "replace", "--yes"},
	} {
		h.want(t, 3, []string{"nothing was deleted", "retention.ms=-1 is not allowed"}, args...)
		h.want(t, 3, []string{"not authorized"}, append(args, "--set", "kafka.security.username=hosted-edge")...)
	}
	h.restrict("segment.bytes", "segment.ms")
	h.want(t, 4, []string{"storage target down"}, "platform", "replace", "--yes", "--set", "storage.targets.1.name=down",
		"--set", "storage.targets.1.role=secondary", "--set", "storage.targets.1.dsn=postgres://127.0.0.1:9/down")
	h.want(t, 0, []string{"version 4"}, "platform", "show")
	h.check(hasPlayer())

	t.Log("recover")
	h.want(t, 0, nil, "log", "recover", "--yes", "--accept-loss", "--reason", "test")
	h.want(t, 0, []string{"version 1", "2 partitions"}, "platform", "show")
	wantSegments("1073741824 604800000")
	n, stop = h.node(t, node.AllRoles())
	_, err = rpgv1.NewRpgServiceClient(connect(t, n)).CreateCharacter(t.Context(),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: "c1", PlayerId: "p2", Fullname: "Brock"}})
	h.check(err)
	stop()
	h.want(t, 0, []string{"the old data is deleted"}, "platform", "replace", "--yes")
}

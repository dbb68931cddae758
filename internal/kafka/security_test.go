package kafka_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// Validate rejects insecure or unusable settings without revealing secrets.
func TestSecurityRejectsInvalidSettings(t *testing.T) {
	t.Parallel()
	ca := must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	client := must[devtls.Files](t)(ca.Client("me"))
	empty, full := filepath.Join(t.TempDir(), "empty"), filepath.Join(t.TempDir(), "full")
	noError(t, os.WriteFile(empty, []byte("\n"), 0o600))
	noError(t, os.WriteFile(full, []byte("swordfish\n"), 0o600))
	good := kafka.Security{CAFile: ca.CertFile, CertFile: client.Cert, KeyFile: client.Key, Username: "me", PasswordFile: full}
	for name, c := range map[string]struct {
		change func(*kafka.Security)
		want   string // empty: accepted
	}{
		"good":              {func(*kafka.Security) {}, ""},
		"system":            {func(s *kafka.Security) { *s = kafka.Security{CAFile: "system"} }, ""},
		"none":              {func(s *kafka.Security) { *s = kafka.Security{} }, ""},
		"in the clear":      {func(s *kafka.Security) { s.CAFile, s.CertFile, s.KeyFile = "", "", "" }, "in the clear"},
		"no key":            {func(s *kafka.Security) { s.KeyFile = "" }, "must be set together"},
		"no password":       {func(s *kafka.Security) { s.PasswordFile = "" }, "has no password"},
		"empty password":    {func(s *kafka.Security) { s.PasswordFile = empty }, "is empty"},
		"no password file":  {func(s *kafka.Security) { s.PasswordFile = "/no/such" }, "no such file"},
		"no authority":      {func(s *kafka.Security) { s.CAFile = "/no/such" }, "no such file"},
		"no user":           {func(s *kafka.Security) { s.Username = "" }, "without a user name"},
		"another mechanism": {func(s *kafka.Security) { s.Mechanism = "MD5" }, "unknown SASL mechanism"},
	} {
		s := good
		c.change(&s)
		err := kafka.Config{Bootstrap: "127.0.0.1:1", Security: s}.Validate()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
		if err != nil && strings.Contains(err.Error(), "swordfish") {
			t.Errorf("%s reveals the password: %v", name, err)
		}
	}
	// The library accepts the resulting settings.
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(kafka.Config{Bootstrap: "127.0.0.1:1", Security: good}))
	admin.Close()
}

// brokerWithTokens starts a broker with the topic "t", and an issuer of tokens that last an hour. The broker accepts only
// those that were signed with the current key.
func brokerWithTokens(t *testing.T, key *atomic.Int32) kafka.Config {
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"access_token": "%s-%d", "expires_in": 3600}`, r.PostFormValue("audience"), key.Load())
	}))
	t.Cleanup(issuer.Close)
	ca := must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	files := must[devtls.Files](t)(ca.Server("broker"))
	own := must[tls.Certificate](t)(tls.LoadX509KeyPair(files.Cert, files.Key))
	broker := must[*kfake.Cluster](t)(kfake.NewCluster(
		kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.TLS(&tls.Config{Certificates: []tls.Certificate{own}})))
	t.Cleanup(broker.Close)
	broker.ControlKey(int16(kmsg.SASLHandshake), func(r kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		return r.ResponseKind(), nil, true
	})
	broker.ControlKey(int16(kmsg.SASLAuthenticate), func(r kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		response := r.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		if !strings.Contains(string(r.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes), fmt.Sprint("Bearer kafka-", key.Load())) {
			response.ErrorCode, response.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("invalid_token")
		}
		return response, nil, true
	})
	return kafka.Config{Bootstrap: broker.ListenAddrs()[0], Pool: &kafka.Pool{}, Security: kafka.Security{
		CAFile: ca.CertFile, Mechanism: "OAUTHBEARER", Username: "me", Password: "secret", TokenURL: issuer.URL,
		TokenParameters: map[string]string{"audience": "kafka"}, Tokens: &kafka.TokenCache{},
	}}
}

func TestEveryClientGetsNewTokenAfterRejection(t *testing.T) {
	t.Parallel()
	tp := logrecord.TopicPartition{Topic: "t"}
	send := func(ctx context.Context, t *testing.T, cfg kafka.Config) {
		p := must[*kafka.Producer](t)(kafka.NewProducer(cfg))
		defer p.Close()
		noError(t, p.Send(ctx, "t", 0, nil, []byte("v")))
	}
	for name, use := range map[string]func(context.Context, *testing.T, kafka.Config){
		"producer": send,
		"consumer": func(ctx context.Context, t *testing.T, cfg kafka.Config) {
			r := must[*kafka.Reader](t)(kafka.NewReader(cfg))
			defer r.Close()
			following, stop := context.WithCancel(ctx)
			defer stop()
			noError(t, r.Follow(following, tp, 0, nil, func(logrecord.Record) { stop() }))
			noError(t, ctx.Err())
		},
		"admin that reads no events": func(ctx context.Context, t *testing.T, cfg kafka.Config) {
			a := must[*kafka.Admin](t)(kafka.SharedAdmin(cfg))
			defer a.Close()
			must[map[logrecord.TopicPartition]int64](t)(a.EndOffsets(ctx, []logrecord.TopicPartition{tp}))
		},
		"franz-go": func(ctx context.Context, t *testing.T, cfg kafka.Config) {
			time.Sleep(2 * time.Second) // it does not wait for the pause between two requests for a token
			if err := kafka.RemoveMember(ctx, cfg, "group", "member"); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var key atomic.Int32
			cfg, ctx := brokerWithTokens(t, &key), within(t, testkit.Timeout)
			send(ctx, t, cfg)
			key.Add(1)
			use(ctx, t, cfg)
		})
	}
}

func TestCreateACLsRejectsInvalidACLs(t *testing.T) {
	t.Parallel()
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(kafka.Config{Bootstrap: "127.0.0.1:1"}))
	defer admin.Close()
	for _, acl := range []kafka.ACL{{Resource: "topics", Operation: "Read"}, {Resource: "topic", Operation: "All"}} {
		if err := admin.CreateACLs(t.Context(), []kafka.ACL{acl}); err == nil || !strings.Contains(err.Error(), "invalid ACL") {
			t.Errorf("%+v: %v", acl, err)
		}
	}
	noError(t, admin.CreateACLs(t.Context(), nil))
}

// The library accepts ACLs for topics, groups and transactional ids.
func TestACLsOfEveryKind(t *testing.T) {
	t.Parallel()
	broker := must[*devbroker.Embedded](t)(devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{}))
	defer broker.Close()
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(kafka.Config{Bootstrap: broker.Bootstrap()}))
	defer admin.Close()
	for _, resource := range []string{"topic", "group", "transactional-id"} {
		noError(t, admin.CreateACLs(t.Context(), []kafka.ACL{
			{Principal: "User:storage", Resource: resource, Name: "rkcy.", Prefix: true, Operation: "Write"},
		}))
	}
}

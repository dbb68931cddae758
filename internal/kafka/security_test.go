package kafka_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/dev/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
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

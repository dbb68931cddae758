package platformfile_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
)

const overridden = `name: x
concerns: [{name: player}, {name: player_name}]
storage: {targets: [{name: eu-west}]}
edge: {allowed_origins: ["https://a.example"]}
`

// override parses a small file with variables, which start with RKCY_, and arguments of --set.
func override(settings ...string) (platformfile.Config, error) {
	overrides := platformfile.FromEnvironment(settings)
	for _, s := range settings {
		if key, value, _ := strings.Cut(s, "="); !strings.HasPrefix(s, "RKCY_") {
			overrides = append(overrides, platformfile.Override{Origin: platformfile.SetFlag, Key: key, Value: value})
		}
	}
	return platformfile.Parse([]byte(overridden), "x.yaml", overrides...)
}

func TestOverridesActLikeEditsOfTheFile(t *testing.T) {
	want, err := platformfile.Parse([]byte(`name: x
concerns: [{name: player}, {name: player_name, partitions: 7}]
storage: {targets: [{name: eu-west, dsn: "postgres://a:b=c@d/e"}]}
edge:
  allowed_origins: ["https://b.example"]
  max_in_flight: 5
  auth: {issuers: [{url: "https://id.example", role_claim: r, roles: {a.b: viewer}}]}
`), "want.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, settings := range [][]string{{
		"concerns.player_name.partitions=7", "storage.targets.eu-west.dsn=postgres://a:b=c@d/e",
		`edge.allowed_origins=["https://b.example"]`, "edge.max_in_flight=5",
		"edge.auth.issuers[0].url=https://id.example", "edge.auth.issuers.0.role_claim=r", "edge.auth.issuers.0.roles.a.b=viewer",
	}, {
		"RKCY_CONCERNS_PLAYER_NAME_PARTITIONS=7", "RKCY_STORAGE_TARGETS_EU_WEST_DSN=postgres://a:b=c@d/e",
		`RKCY_EDGE_ALLOWED_ORIGINS=["https://b.example"]`, "RKCY_EDGE_MAX_IN_FLIGHT=5",
		"RKCY_EDGE_AUTH_ISSUERS_0_ROLE_CLAIM=r", `RKCY_EDGE_AUTH_ISSUERS=[{url: "https://id.example", roles: {a.b: viewer}}]`,
		"RKCY_EDGE_HTTP=", "RKCY_VERSION=1.2", "RKCY_GOSSIP_KEYS=x", "RKCY_POSTGRES_BIN=x", "RKCY_TEST_KAFKA=x",
	}} {
		got, err := override(settings...)
		if err != nil || !proto.Equal(got.File, want.File) {
			t.Errorf("%q: got %v, %v; want %v", settings, got.File, err, want.File)
		}
		if published := got.PublishedOverrides(); len(published) != 1 || published[0].Value != "7" {
			t.Errorf("the published overrides are %v, want only the partitions", published)
		}
	}
}

func TestPasswordComesFromEnvironment(t *testing.T) {
	c, err := override("RKCY_KAFKA_PASSWORD=secret", "RKCY_KAFKA_SECURITY_USERNAME=anna", "kafka.security.ca=system")
	if s := c.Security(); err != nil || s.Password != "secret" || s.Username != "anna" {
		t.Errorf("got %v, %v", s, err)
	}
}

func TestInvalidOverrideNamesItsOrigin(t *testing.T) {
	for setting, want := range map[string]string{
		"egde.http=x":            `--set: the platform file has no key "egde" (did you mean "edge"?)`,
		"=x":                     `--set: the platform file has no key ""`,
		"edge.tls=x":             "--set: edge.tls is not a single value; set one of its keys: cert, key, client_ca",
		"edge.http.port=1":       `--set: edge.http has no key "port"`,
		"edge.admin_api=yes":     `--set: edge.admin_api: "yes" is not true or false`,
		"edge.allowed_origins=[": "--set: edge.allowed_origins: ",
		"edge.allowed_origins=x": "--set: edge.allowed_origins: found text, expected a list",
		"edge.http=\xff":         "--set: the text is not valid UTF-8",
		"concerns.playr.partitions=1": `--set: concerns has no element "playr" (did you mean "player"?); ` +
			`use player, player_name, 0, 1, or 2 to add one`,
		"concerns.0.partitions=0":         "--set: concerns[0].partitions: 0 is out of range",
		"concerns.2.partitions=1":         "--set: concerns[2].name: is missing",
		"concerns.0.retention.storage=x":  "--set: concerns[0].retention.storage: ",
		"RKCY_KAFKA_USERNAME=x":           `RKCY_KAFKA_USERNAME: kafka has no key "username"`,
		"RKCY_KAFKA_EXTRA_LINGER_MS=1":    `RKCY_KAFKA_EXTRA_LINGER_MS: kafka.extra has no key "linger_ms"; set it as a whole`,
		"RKCY_KAKFA_BOOTSTRAP=x:1":        `(did you mean "kafka.bootstrap"?)`,
		"RKCY_PROCESSOR_CACHE_BYTES=much": `RKCY_PROCESSOR_CACHE_BYTES: processor.cache_bytes: "much" is not a size`,
	} {
		if _, err := override(setting); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", setting, err, want)
		}
	}
}

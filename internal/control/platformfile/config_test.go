package platformfile_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

const goodJSON = `{
	"name": "rpg", "environment": "test", "replication_factor": 3,
	"kafka": {"bootstrap": "one:9092, two:9092", "extra": {"security.protocol": "SASL_SSL", "socket.keepalive.enable": true}},
	"concerns": [
		{"name": "player", "partitions": 8, "retention": {"storage": "forever", "dead_letter": "1h30m"}},
		{"name": "character"}
	],
	"storage": {"targets": [
		{"name": "main", "dsn": "postgres:\/\/rpg:secret@db:5432\/rpg"},
		{"name": "report", "role": "secondary", "dsn": "host=other dbname=rpg"}
	]},
	"edge": {"http": ":8080", "grpc": "0.0.0.0:9090",
		"max_in_flight": 100,
		"allowed_origins": ["https://game.example"],
		"trusted_proxies": ["10.0.0.0/8", "::1"]},
	"processor": {"cache_bytes": "1GiB", "workers": 4}
}`

func TestParse(t *testing.T) {
	for file, text := range map[string]string{"platform.yaml": registrytest.Good, "platform.json": goodJSON, "as-yaml.yaml": goodJSON} {
		t.Run(file, func(t *testing.T) {
			c, err := platformfile.Parse([]byte(text), file)
			if err != nil {
				t.Fatal(err)
			}
			want := &platformv1.File{
				Name: new("rpg"), Environment: new("test"), ReplicationFactor: new(int32(3)),
				Kafka: &platformv1.Kafka{Bootstrap: new("one:9092, two:9092"), Security: &platformv1.Security{}, Extra: map[string]string{
					"security.protocol": "SASL_SSL", "socket.keepalive.enable": "true",
				}},
				Concerns: []*platformv1.Concern{
					{
						Name: new("player"), Partitions: new(int32(8)),
						Retention: &platformv1.Retention{Storage: new("forever"), DeadLetter: new("1h30m")},
					},
					{Name: new("character")},
				},
				Storage: &platformv1.Storage{Targets: []*platformv1.Target{
					{Name: new("main"), Dsn: new("postgres://rpg:secret@db:5432/rpg")},
					{Name: new("report"), Role: new("secondary"), Dsn: new("host=other dbname=rpg")},
				}},
				Edge: &platformv1.Edge{
					Http: new(":8080"), Grpc: new("0.0.0.0:9090"),
					MaxInFlight:    new(int32(100)),
					AllowedOrigins: []string{"https://game.example"},
					TrustedProxies: []string{"10.0.0.0/8", "::1"},
					Tls:            &platformv1.Tls{}, Auth: &platformv1.Auth{},
				},
				Processor: &platformv1.Processor{CacheBytes: new("1GiB"), Workers: new(int32(4))},
			}
			if !proto.Equal(c.File, want) {
				t.Errorf("got  %v\nwant %v", c.File, want)
			}
			if p := c.Primary(); p.GetName() != "main" || c.GetConcerns()[1].GetPartitions() != 1 {
				t.Errorf("primary: %v; Concerns: %v", p, c.GetConcerns())
			}
			if err := c.CheckServers(); err != nil {
				t.Errorf("servers: %v", err)
			}
		})
	}
}

func TestSmallestFile(t *testing.T) {
	c, err := platformfile.Parse([]byte("name: x\nconcerns: [{name: y}]\n"), "x.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if c.GetEnvironment() != "dev" || c.GetEdge().GetGrpc() != "127.0.0.1:11371" || c.GetConcerns()[0].GetRetention().GetStorage() != "7d" {
		t.Errorf("defaults: %+v", c)
	}
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
	if err := c.CheckServers(); err == nil || !strings.Contains(err.Error(), "RKCY_KAFKA_BOOTSTRAP") {
		t.Errorf("servers: %v", err)
	}
}

// All errors in a file are reported together, each with its line and the allowed values.
func TestParseReportsAllErrors(t *testing.T) {
	const text = `name: RPG
enviroment: dev
environment: 5
replication_factor: 0x7fffffffff
idempotency_window: 1s
kafka:
  bootstrap: nowhere
  extra:
    acks: 1
    list: [1]
concerns:
  - name: player
    partitions: many
  - name: player
    partitions: 5000
    retention:
      dead_letter: 1s
      storage: soon
  - partitions: 1.5
  - name: platform
storage:
  targets:
    - name: a
      role: primary
      dsn: mysql://u:verysecret@h/db
    - name: b
      role: boss
      dsn: verysecret
    - {name: a, role: primary}
edge:
  http: here
  max_in_flight: -1
  allowed_origins: ["game.example"]
  trusted_proxies: [10.0.0.1, "10.0.0.0/99"]
  callers:
    - {caller: everybody, rate: 0}
    - {caller: "address:2001:db8::1", share: 101}
    - {caller: "address:2001:db8::/64", burst: 5}
    - caller: "address:2001:db8::/64"
processor: 7
`
	_, err := platformfile.Parse([]byte(text), "dir/platform.yaml")
	faults, ok := errors.AsType[protofile.Faults](err)
	if !ok {
		t.Fatalf("error is %T: %v", err, err)
	}
	for _, want := range []string{
		`dir/platform.yaml:1: name: "RPG" is not valid; expected 1 to 30 lower-case letters, digits and hyphens, a letter first`,
		`:2: enviroment: unknown field (did you mean "environment"?); valid fields are name, environment, replication_factor,`,
		`:3: environment: "5" is not valid`,
		`:4: replication_factor: 549755813887 is not a whole number of type int32`,
		`:5: idempotency_window: 1s is out of range; expected 1h to 365d`,
		`:7: kafka.bootstrap: "nowhere" is not an address`,
		`:9: kafka.extra.acks: is set by the platform`,
		`:10: kafka.extra.list: found a list, expected text`,
		`:13: concerns[0].partitions: "many" is not a whole number`,
		`:14: concerns[1].name: "player" is already the name of concerns[0]`,
		`:15: concerns[1].partitions: 5000 is out of range; expected 1 to 4096`,
		`:17: concerns[1].retention.dead_letter: 1s is out of range; expected 60s to forever`,
		`:18: concerns[1].retention.storage: "soon" is not a duration`,
		`:19: concerns[2].partitions: 1.5 is not a whole number`,
		`:19: concerns[2].name: is missing`,
		`:20: concerns[3].name: "platform" is reserved`,
		`:25: storage.targets[0].dsn: has the scheme "mysql"`,
		`:27: storage.targets[1].role: "boss" is not valid; expected one of primary, secondary`,
		`:28: storage.targets[1].dsn: is not a connection string`,
		`:29: storage.targets[2].name: "a" is already the name of storage.targets[0]`,
		`:29: storage.targets[2].role: is a second primary`,
		`:31: edge.http: "here" is not an address`,
		`:32: edge.max_in_flight: -1 is out of range`,
		`:33: edge.allowed_origins[0]: "game.example" is not an origin; expected scheme://host[:port]`,
		`:34: edge.trusted_proxies[1]: "10.0.0.0/99" is not an IP address or a range`,
		`:36: edge.callers[0].caller: "everybody" is not valid; expected "*", or a user, anonymous, tenant, jwt, key`,
		`:36: edge.callers[0].rate: 0 is out of range`,
		`:37: edge.callers[1].caller: "2001:db8::1" is not an IPv4 address or an IPv6 /64 network such as 2001:db8::/64`,
		`:37: edge.callers[1].share: 101 is out of range; expected 1 to 100`,
		`:38: edge.callers[2].burst: requires a rate; set rate in the same entry, or remove burst`,
		`:39: edge.callers[3].caller: "address:2001:db8::/64" already has an entry`,
		`:40: processor: found a number, expected the fields cache_bytes, workers`,
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("not reported: %s", want)
		}
	}
	if len(faults) != 32 {
		t.Errorf("%d faults", len(faults))
	}
	if strings.Contains(err.Error(), "secret") {
		t.Error("a password is shown")
	}
	if t.Failed() {
		t.Log(err)
	}
	for i := range faults {
		if i > 0 && faults[i].Line < faults[i-1].Line {
			t.Errorf("error %d is out of order", i)
		}
	}
}

// A duplicate key is reported along with the file's other errors.
func TestParseReportsDuplicateKeyWithOtherErrors(t *testing.T) {
	_, err := platformfile.Parse([]byte("name: x\nconcerns:\n  - {name: a, partitions: -2, partitions: 3, nope: 1}\n"+
		"  - {name: A}\nname: y\n"), "x.yaml")
	faults, ok := errors.AsType[protofile.Faults](err)
	if !ok || len(faults) != 5 {
		t.Fatalf("%d faults: %v", len(faults), err)
	}
	for _, want := range []string{
		"x.yaml:3: partitions: duplicate key, first defined on line 3", `x.yaml:3: concerns[0].nope: unknown field`,
		`x.yaml:3: concerns[0].partitions: -2 is out of range`, `x.yaml:4: concerns[1].name: "A" is not valid`,
		"x.yaml:5: name: duplicate key, first defined on line 1",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("not reported: %s\n%v", want, err)
		}
	}
	for _, n := range []string{"-2", "4097"} {
		if _, err := platformfile.Parse([]byte("name: x\nconcerns: [{name: a, partitions: "+n+"}]\n"), "x.yaml"); err == nil ||
			!strings.Contains(err.Error(), "x.yaml:2: concerns[0].partitions: "+n+" is out of range; expected 1 to 4096") {
			t.Errorf("%s partitions: %v", n, err)
		}
	}
}

func TestUnreadableFiles(t *testing.T) {
	for name, c := range map[string]struct{ file, text, want string }{
		"empty":        {"x.yaml", "", "the file is empty"},
		"only comment": {"x.yaml", "# nothing\n", "the file is empty"},
		"syntax":       {"x.yaml", "name: x\nconcerns: [\n", "x.yaml:2:"},
		"tab":          {"x.yaml", "name: x\nkafka:\n\tbootstrap: y\n", "x.yaml:3:"},
		"twice":        {"x.yaml", "name: x\nname: y\n", "x.yaml:2:"},
		"no processors": {"x.yaml", "name: x\nconcerns: [{name: a}]\nactive_processors: 0\n",
			`x.yaml:3: active_processors: "0" is not valid; expected a number from 1`},
		"two documents": {"x.yaml", "name: x\nconcerns: [{name: a}]\n---\nname: y\n", "a second document starts here"},
		"a list":        {"x.yaml", "- a\n", "found a list, expected the fields name, environment"},
		"text":          {"x.yaml", "hello\n", "found text, expected the fields name, environment"},
		"lone alias":    {"x.yaml", "name: *x\n", "alias *x has no anchor"},
		"json comma":    {"x.json", "{\n \"name\": \"x\",\n}", "x.json:3: not valid JSON"},
		"yaml as json":  {"x.json", "name: x\nconcerns: [{name: y}]\n", "x.json:1: not valid JSON"},
		"binary":        {"x.yaml", "\x00\xff\xfe", "x.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := platformfile.Parse([]byte(c.text), c.file)
			if _, ok := errors.AsType[protofile.Faults](err); !ok || !strings.Contains(err.Error(), c.want) {
				t.Errorf("error %T %v\nwant    %s", err, err, c.want)
			}
		})
	}
	if _, err := platformfile.Load(filepath.Join(t.TempDir(), "none.yaml")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("missing file: %v", err)
	}
}

func TestAnchors(t *testing.T) {
	c, err := platformfile.Parse([]byte("name: x\nconcerns:\n  - name: a\n    retention: &r {storage: 1d}\n"+
		"  - name: b\n    retention: *r\n"), "x.yaml")
	if err != nil || c.GetConcerns()[1].GetRetention().GetStorage() != "1d" {
		t.Errorf("%+v %v", c.Concerns, err)
	}
}

func TestEnvironmentOverrides(t *testing.T) {
	file := filepath.Join(t.TempDir(), "platform.yaml")
	if err := os.WriteFile(file, []byte("name: x\nconcerns: [{name: y}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	env := []string{platformfile.EnvKafkaBootstrap + "=k:1", platformfile.EnvPostgresDSN + "=postgres://p/db"}
	c, err := platformfile.Load(file, platformfile.FromEnvironment(env)...)
	if err != nil {
		t.Fatal(err)
	}
	if c.Primary().GetDsn() != "postgres://p/db" || c.GetKafka().GetBootstrap() != "k:1" {
		t.Errorf("%+v", c)
	}
	env[0] = platformfile.EnvKafkaBootstrap + "=bad"
	if _, err = platformfile.Load(file, platformfile.FromEnvironment(env)...); err == nil ||
		!strings.HasPrefix(err.Error(), "RKCY_KAFKA_BOOTSTRAP: kafka.bootstrap:") {
		t.Errorf("bad value from the environment: %v", err)
	}
}

func TestQuantities(t *testing.T) {
	for text, want := range map[string]time.Duration{"30s": 30 * time.Second, "1.5d": 36 * time.Hour, "0": 0, "1h30m": 90 * time.Minute} {
		if d, err := quantity.ParseDuration(text); err != nil || d != want {
			t.Errorf("ParseDuration(%q) = %v, %v", text, d, err)
		}
	}
	for _, text := range []string{"", "-1s", "d", "-1d", "1", "1e9d", "x"} {
		if d, err := quantity.ParseDuration(text); err == nil {
			t.Errorf("ParseDuration(%q) = %v", text, d)
		}
	}
	for text, want := range map[string]int64{"0": 0, "1KiB": 1024, "2 MB": 2e6, "7B": 7} {
		if s, err := quantity.ParseSize(text); err != nil || s != want {
			t.Errorf("ParseSize(%q) = %v, %v", text, s, err)
		}
	}
	for _, text := range []string{"", "-1", "KiB", "1.5MiB", "9999999999TiB", "x"} {
		if s, err := quantity.ParseSize(text); err == nil {
			t.Errorf("ParseSize(%q) = %v", text, s)
		}
	}
	for _, text := range []string{"7d", "1h", "30m0s", "1h30m", "10s", "500ms"} {
		if d, err := quantity.ParseDuration(text); err != nil || quantity.RetentionText(d.Milliseconds()) != text {
			t.Errorf("%q reads back as %q (%v)", text, quantity.RetentionText(d.Milliseconds()), err)
		}
	}
	if quantity.Duration("forever") != quantity.Forever || quantity.RetentionText(-1) != "forever" {
		t.Error("\"forever\" is parsed as a finite duration")
	}
}

// Every default and both bounds of every range satisfy their field's rule.
func TestRules(t *testing.T) {
	ranges := 0
	var look func(protoreflect.MessageDescriptor)
	look = func(md protoreflect.MessageDescriptor) {
		for i := range md.Fields().Len() {
			fd := md.Fields().Get(i)
			if !fd.IsMap() && fd.Message() != nil {
				look(fd.Message())
			}
			rule, _ := proto.GetExtension(fd.Options(), platformv1.E_Rule).(*platformv1.Rule)
			var allowed []string
			if fd.HasDefault() {
				allowed = append(allowed, fd.Default().String())
			}
			if limits := rule.GetRange() + rule.GetDuration() + rule.GetSize(); limits != "" {
				ranges++
				allowed = append(allowed, strings.Split(limits, " to ")...)
				below := "-1"
				if least, err := strconv.Atoi(strings.Fields(limits)[0]); err == nil {
					below = strconv.Itoa(least - 1)
				}
				if platformfile.CheckValue(below, rule) == nil {
					t.Errorf("%s may be %s", fd.FullName(), below)
				}
			}
			for _, text := range allowed {
				if err := platformfile.CheckValue(text, rule); err != nil {
					t.Errorf("%s: %v", fd.FullName(), err)
				}
			}
		}
	}
	look((&platformv1.File{}).ProtoReflect().Descriptor())
	if ranges < 10 {
		t.Errorf("only %d ranges", ranges)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(registrytest.Good)
	f.Add(goodJSON)
	f.Add("a: &x [*x]\nname: *x\n")
	f.Fuzz(func(_ *testing.T, text string) {
		_, err := platformfile.Parse([]byte(text), "f.yaml")
		if err != nil {
			_ = err.Error()
		}
	})
}

func TestIssuersAreChecked(t *testing.T) {
	const issuers = "auth: {issuers: [{url: 'https://a.example'}, {url: 'https://b.example', name: b}]}"
	for edge, want := range map[string]string{
		"auth: {issuers: [{jwks: keys.json, audience: rpg}]}":                                 "edge.auth.issuers[0].url: is missing",
		issuers + ", callers: [{caller: 'tenant:acme'}]":                                      `as in "tenant:https://a.example|acme"`,
		issuers + ", callers: [{caller: 'jwt:https://b.example|x'}]":                          "matches no caller",
		issuers + ", callers: [{caller: 'user:b|x'}, {caller: 'user:*'}, {caller: 'key:ci'}]": "",
	} {
		_, err := platformfile.Parse([]byte("name: rpg\nconcerns: [{name: player}]\nstorage: {targets: [{name: main}]}\nedge: {"+
			edge+"}"), "platform.yaml")
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", edge, err, want)
		}
	}
}

func TestRaisedBudgetCannotDropOtherLimits(t *testing.T) {
	for settings, valid := range map[string]bool{
		"budget_ms: 300":            false,
		"budget_ms: 300, rate: 100": true,
		"rate: 100":                 true,
	} {
		_, err := platformfile.Parse([]byte("name: rpg\nconcerns: [{name: player}]\nstorage: {targets: [{name: main}]}\n"+
			"edge: {callers: [{caller: 'user:*', "+settings+"}]}"), "platform.yaml")
		if (err == nil) != valid {
			t.Errorf("%s: got %v, want valid: %v", settings, err, valid)
		}
	}
}

func TestRetentionThatCouldMeanMonthsIsRefused(t *testing.T) {
	for _, setting := range []string{
		"concerns: [{name: a, retention: {dead_letter: %s}}]",
		"concerns: [{name: a}]\nevents: {topics: [{name: sales, retention: %s}]}",
	} {
		for duration, refused := range map[string]bool{"6m": true, "0h6m": false, "180d": false} {
			text := "name: shop\n" + strings.Replace(setting, "%s", duration, 1)
			_, err := platformfile.Parse([]byte(text), "platform.yaml")
			if (err != nil) != refused || refused && !strings.Contains(err.Error(), "write 180d for months, or 0h6m for minutes") {
				t.Errorf("%s: %v", text, err)
			}
		}
	}
}

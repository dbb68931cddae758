package deploy

import (
	"context"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

func TestSettingsAreChecked(t *testing.T) {
	for settings, want := range map[string]string{
		`domain: ""`:                                   "the domain is not set",
		"domain: https://example.com":                  "not a host name",
		"domain: a\nserver: b":                         "unknown field",
		"domain: a\nservers: [{address: 203.0.113.7}]": "private network",
		"domain: a\nservers: [{address: 0.0.0.0}]":     "private network",
		"domain: a\nservers: [{}, {}]":                 "two servers",

		"\xff\xfed\x00o\x00m\x00a\x00i\x00n\x00:\x00 \x00A\x00": `the domain "A" is not`, // UTF-16

		"domain: a\nbackups: {every: 2d}":                            "from 10m to 24h",
		"domain: a\nbackups: {every: 25h}":                           "from 10m to 24h",
		"domain: a\nbackups: {bucket: 's3://b'}":                     "https://ENDPOINT/BUCKET",
		"domain: a\nbackups: {bucket: 'http://s3.example.com/b'}":    "https://ENDPOINT/BUCKET",
		"domain: a\nbackups: {bucket: 'https://a:b@example.com/b'}":  "without credentials",
		"domain: a\ntrusted_proxies: ['10.0.0.1 }']":                 "not an IP address",
		"domain: a\ntrusted_proxies: [0.0.0.0/0]":                    "every client",
		"domain: a\nenvironment: {A=B: c}":                           "not the name of a variable",
		"domain: a\nenvironment: {A: [b]}":                           "must be text",
		"domain: a\nenvironment: {RKCY_EDGE_TRUSTED_PROXIES: '[a]'}": "would not reach Caddy",

		strings.Replace(threeServers, "10.0.0.2", "127.0.0.2", 1): "private network",
		strings.Replace(threeServers, "@three", "@one", 1):        "same engine",
	} {
		f := enterProject(t, settings)
		f.refuses("deploy", want)
		if len(f.calls) > 0 {
			t.Errorf("%s: the calls are %q", settings, f.calls)
		}
	}
}

// composeCall returns the variables and the compose files with which "rkcy compose" runs, as one text.
func composeCall(t *testing.T, args ...string) (text string) {
	t.Helper()
	cmd := runner(func(_ context.Context, c call) error {
		text = strings.Join(c.env, "\n") + "\n"
		i := slices.IndexFunc(c.env, func(v string) bool { return strings.HasPrefix(v, "COMPOSE_FILE=") })
		for path := range strings.SplitSeq(strings.TrimPrefix(c.env[i], "COMPOSE_FILE="), ":") {
			text += read(path)
		}
		return nil
	}).compose()
	cmd.SetArgs(args)
	if err := cmd.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return text
}

func TestSettingsReachContainersAsWritten(t *testing.T) {
	enterProject(t, "\uFEFF"+strings.ReplaceAll(threeServers+`trusted_proxies: [203.0.113.0/24, "2001:db8::/32"]
environment:
  PRICE: $5 or ${ADDRESS}
  VERSION: 1.10
  CODE: 007
  EMPTY:
  QUOTED: "a: \"b\""
  RKCY_POSTGRES_DSN: postgres://elsewhere
`, "\n", "\r\n"))
	write(t, platformFile, "\uFEFFname: shop\r\n")
	write(t, overrideFile, "services: {mine: {}}")
	write(t, adminKeyFile, "the-key\r\n")
	got := composeCall(t, "config")
	for _, want := range []string{
		`"PRICE":"$$5 or $${ADDRESS}"`, `"VERSION":"1.10"`, `"CODE":"007"`, `"EMPTY":""`, `"QUOTED":"a: \"b\""`,
		`"RKCY_POSTGRES_DSN":"postgres://elsewhere"`, `\"10.0.0.3\",\"203.0.113.0/24\",\"2001:db8::/32\"]`,
		"trusted_proxies static 203.0.113.0/24 2001:db8::/32\n", "\nREPLICAS=3\n", "ssl.client.auth=required", "services: {mine: {}}",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%s is missing", want)
		}
	}
	if strings.Contains(got, "the-key") || !strings.Contains(composeCall(t, "run", "cli"), "\nSHOP_API_KEY=the-key\n") {
		t.Error(`the admin's key must be passed to "run", and to nothing else`)
	}
}

func TestEditedCopyOfComposeFileIsRefusedWithItsOverride(t *testing.T) {
	original := copiedFile("compose.yaml.tmpl", "shop")
	for _, c := range []struct{ old, edited, want string }{
		{
			"postgres://app@${FIRST_ADDRESS}/app?sslmode=disable&password_file=/secrets/postgres.password", "postgres://db/shop",
			"deploy.yaml:\n\n    environment:\n      RKCY_POSTGRES_DSN: postgres://db/shop",
		},
		{"mem_limit: 900m", "mem_limit: 2g", "compose.override.yaml:\n\n    services:\n      app:\n        mem_limit: 2g"},
		{"\nvolumes:\n", "\n  redis: {image: redis}\nvolumes:\n", "      redis:\n        image: redis"},
		{`["caddy:/data"]`, `["caddy:/data", "/srv:/srv"]`, "volumes:\n        - /srv:/srv"},
		{"[${ALL_ADDRESSES}]", "[${ALL_ADDRESSES},203.0.113.7]", "under trusted_proxies in deploy.yaml"},
		{"run --allow-plaintext", "run --log-level=info --allow-plaintext", "--portal-grpc ${PORTAL_GRPC}"},
		{"idle 2m", "idle 5m", "# instead of: idle 2m\n    idle 5m"},
		{"auto.create.topics.enable=false", "auto.create.topics.enable=true", "EXTRA_SETTINGS"},
		{"    shm_size: 128m\n", "", "removed services.postgres.shm_size"},
	} {
		f := enterProject(t, "domain: one")
		write(t, copiedComposeFile, strings.Replace(original, c.old, c.edited, 1))
		f.refuses("deploy", c.want)
		f.refuses("compose up", c.want)
	}
}

func TestUneditedCopiesAreSuperseded(t *testing.T) {
	f := enterProject(t, "domain: one")
	write(t, copiedComposeFile, "\uFEFF# a comment\r\n"+strings.ReplaceAll(copiedFile("compose.yaml.tmpl", "shop"), "\n", "\r\n"))
	write(t, makefile, "mine:\n"+embedded("copied/targets.mk")+"clean:\n")
	if out := f.deploy("v1"); !strings.Contains(out, "compose.yaml is not used") {
		t.Errorf("got:\n%s", out)
	}
	if got := read(makefile); got != "mine:\n"+embedded("stack/targets.mk")+"clean:\n" {
		t.Errorf("the makefile is:\n%s", got)
	}
	write(t, copiedComposeFile, "services: {mailpit: {image: mailpit}}") // for development
	f.deploy("v1")
}

func TestVersionIsThatOfRocketcycleNotOfProject(t *testing.T) {
	info := &debug.BuildInfo{
		GoVersion: "go1.26.1", Main: debug.Module{Path: "shop", Version: "v9.0.0"},
		Deps: []*debug.Module{{Path: modulePath, Version: "v0.2.0"}},
	}
	if got := versionIn(info); got != "v0.2.0, built with go1.26.1" {
		t.Error(got)
	}
}

package deploy

import (
	"embed"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"time"
)

// files has the stack, and in the directory copied, the files that version 0.1.0 has put into each project.
//
//go:embed stack copied
var files embed.FS

const (
	// overrideFile has the project's own services and settings for Compose.
	overrideFile = "compose.override.yaml"
	// consoleAddress is where Caddy serves the edges' and the admin's API together, to the service "cli".
	consoleAddress = "127.0.0.1:11374"

	trustedProxiesVariable = "RKCY_EDGE_TRUSTED_PROXIES"
)

// stackServices are the services in stack/compose.yaml. Any other is the project's own.
func stackServices() []string {
	return []string{"app", "cli", "backup", "bucket", "kafka", "postgres", "caddy"}
}

func embedded(name string) string {
	text, err := files.ReadFile(name)
	if err != nil {
		panic(err) // the names are constants
	}
	return string(text)
}

// render executes an embedded template.
func render(name string, data any) string {
	var text strings.Builder
	if err := template.Must(template.New(name).Delims("[[", "]]").Parse(embedded(name))).Execute(&text, data); err != nil {
		panic(err) // the templates are constants, and so are the types of their data
	}
	return text.String()
}

// usesTLS reports whether Kafka and PostgreSQL listen beyond loopback.
func (p *project) usesTLS() bool {
	address, _ := netip.ParseAddr(p.Servers[0].Address)
	return !address.IsLoopback()
}

// addresses returns the address of each server, followed by a suffix.
func (p *project) addresses(suffix string) (all []string) {
	for _, s := range p.Servers {
		all = append(all, s.Address+suffix)
	}
	return all
}

// portalAddress returns where the program on a server serves the admin API over gRPC. Each server has a loopback
// address of its own, so that several can share a machine in a rehearsal.
func portalAddress(index int) string { return fmt.Sprintf("127.0.0.%d:11373", index+1) }

// programVariable returns the name of a variable that the project's program reads, such as SHOP_EDGE.
func (p *project) programVariable(suffix string) string {
	return strings.ToUpper(strings.ReplaceAll(p.name, "-", "_")) + "_" + suffix
}

// writeStack writes the compose files of the server with the given index to dir. It returns the paths of all the files
// that Compose must merge, in their order.
func (p *project) writeStack(dir string, index int) (paths []string, err error) {
	settings, err := json.Marshal(p.programSettings(index))
	if err != nil {
		return nil, err
	}
	// Compose would take a dollar sign in the user's values for a variable.
	texts := []string{embedded("stack/compose.yaml"), strings.ReplaceAll(string(settings), "$", "$$")}
	if p.usesTLS() {
		texts = append(texts, embedded("stack/tls.yaml"))
	}
	for i, text := range texts {
		path := filepath.Join(dir, fmt.Sprintf("server-%d-%d.yaml", index+1, i))
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	for _, name := range []string{overrideFile, "compose.override.yml"} {
		if _, err := os.Stat(name); err == nil {
			paths = append(paths, name)
		}
	}
	return paths, nil
}

// programSettings returns a compose file with the environment of the services that run the project's program.
func (p *project) programSettings(index int) map[string]any {
	own := p.Servers[index].Address
	proxies, _ := json.Marshal(slices.Concat(p.addresses(""), p.TrustedProxies)) // strings cannot fail
	database := "postgres://app@" + p.Servers[0].Address + "/app?password_file=/secrets/" + postgresPasswordFile
	all := map[string]any{
		"RKCY_ENVIRONMENT":     "prod",
		"RKCY_KAFKA_BOOTSTRAP": strings.Join(p.addresses(":9092"), ","),
		"RKCY_POSTGRES_DSN":    database + "&sslmode=disable",
		"RKCY_EDGE_HTTP":       own + ":11370",
		"RKCY_EDGE_GRPC":       own + ":11371",
		"RKCY_EDGE_AUTH_KEYS":  "/secrets/api-keys.txt",
		trustedProxiesVariable: string(proxies),
		"ACCOUNTS_KEY_FILE":    "/secrets/accounts.key",
		"PUBLIC_URL":           "https://" + p.Domain,
	}
	if p.usesTLS() {
		all["RKCY_POSTGRES_DSN"] = database + "&sslmode=verify-full&sslrootcert=/tls/ca.pem" +
			"&sslcert=/tls/server.pem&sslkey=/tls/server.pem"
		all["RKCY_KAFKA_SECURITY_CA"] = "/tls/ca.pem"
		all["RKCY_KAFKA_SECURITY_CERT"] = "/tls/server.pem"
		all["RKCY_KAFKA_SECURITY_KEY"] = "/tls/server.pem"
	}
	for name, value := range p.Environment {
		all[name] = string(value)
	}
	service := func(environment map[string]any) map[string]any {
		maps.Copy(environment, all)
		return map[string]any{"environment": environment}
	}
	program, edge := "/app/"+p.name, consoleAddress
	if index > 0 { // it has no Caddy
		edge = portalAddress(index)
	}
	return map[string]any{"services": map[string]any{
		"app":    service(map[string]any{}),
		"backup": service(map[string]any{"PROGRAM": program}),
		// Compose takes a variable without a value from its own environment; see runCompose.
		"cli": service(map[string]any{"PROGRAM": program, p.programVariable("EDGE"): edge, p.programVariable("API_KEY"): nil}),
	}}
}

// variables returns the values that the compose files need on the server with the given index. A project's override
// may use them too.
func (p *project) variables(index int) []string {
	// A single broker has no replacement, so a short session could only stop it when the server is busy.
	quorum, session, replicas, inSync := "--standalone", "9000", "1", "1"
	if len(p.Servers) > 1 {
		// A server that has lost its disk must rejoin the others, and never start a cluster of its own.
		quorum, session, replicas, inSync = "--no-initial-controllers", "3000", "3", "2"
	}
	profiles, safe := "first-server", "/backups/.copied"
	switch {
	case index > 0:
		profiles, safe = "further-server", "/backups/2*/manifest.json"
	case p.Backups.Bucket != "":
		profiles += ",bucket"
	case len(p.Servers) > 1: // the others have backups too
		safe = "/backups/2*/manifest.json"
	}
	caddyfile := render("stack/Caddyfile.tmpl", map[string]any{
		"Domain": p.Domain, "Servers": p.Servers, "TrustedProxies": p.TrustedProxies,
		"Console": consoleAddress, "Portal": portalAddress(0),
	})
	return []string{
		"COMPOSE_PROFILES=" + profiles,
		"PROJECT=" + p.name,
		"DOMAIN=" + p.Domain,
		"SERVER_NUMBER=" + strconv.Itoa(index+1),
		"ADDRESS=" + p.Servers[index].Address,
		"FIRST_ADDRESS=" + p.Servers[0].Address,
		"ALL_ADDRESSES=" + strings.Join(p.addresses(""), ","),
		"PORTAL_GRPC=" + portalAddress(index),
		"BROKERS=" + strings.Join(p.addresses(":9092"), ","),
		"CONTROLLERS=" + strings.Join(p.addresses(":9093"), ","),
		"NEW_QUORUM=" + quorum,
		"BROKER_SESSION_MS=" + session,
		"REPLICAS=" + replicas,
		"MIN_IN_SYNC=" + inSync,
		"NETWORK=" + p.network(),
		"CADDYFILE=" + caddyfile,
		"BACKUP_SCRIPT=" + embedded("stack/backup.sh"),
		"BACKUP_SECONDS=" + strconv.Itoa(int(p.backupInterval/time.Second)),
		"SAFE_BACKUP=" + safe,
		"BUCKET_SCRIPT=" + embedded("stack/bucket.sh"),
		"BUCKET=" + p.Backups.Bucket,
		"BUCKET_REGION=" + p.Backups.Region,
	}
}

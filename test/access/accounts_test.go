package access

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	attemptsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/attempts/proto/attempts/v1"
)

// accountsPlatform runs package accounts as in production: with keys, default limits, and a proxy that names the clients.
type accountsPlatform struct {
	t       testing.TB
	node    *node.Node
	name    string
	log     kafka.Config
	db      *pgx.Conn
	logFile string
	apiKey  string // of an admin
	links   chan string
	web     *http.Client
}

// startAccounts starts the platform. settings is added to its platform file.
func startAccounts(t testing.TB, level slog.Level, settings string) *accountsPlatform {
	t.Helper()
	dir, dsn := t.TempDir(), platformtest.Database(t)
	p := &accountsPlatform{
		t: t, name: kafkatest.Name(t, "accounts"), log: kafkatest.Config(t), logFile: filepath.Join(dir, "log"),
		links: make(chan string, 10), web: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1000}},
	}
	t.Cleanup(p.web.CloseIdleConnections)
	key, line, err := auth.NewKey("root", auth.Admin)
	if err != nil {
		t.Fatal(err)
	}
	p.apiKey = key
	for name, text := range map[string]string{"keys.txt": line, "accounts.key": rand.Text() + rand.Text()} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	application := loginApplication(carelessLogin{})
	accounts.Add(&application, accounts.Config{
		KeyFile: filepath.Join(dir, "accounts.key"), LinkURL: "https://app.example/",
		Send: func(_ context.Context, m accounts.Mail) error {
			if m.Link != "" {
				p.links <- m.Link[strings.Index(m.Link, "=")+1:]
			}
			return fmt.Errorf("%w: the mail service quotes %s", mail.ErrRecipient, m.Link)
		},
	})
	app := node.Application(application)
	tables := "-- +goose Up\n"
	for _, m := range app.Mappings() {
		tables += pg.Schema(m)
	}
	must(pgmigrate.Up(t.Context(), dsn, fstest.MapFS{"00001_tables.sql": {Data: []byte(tables)}}, nil))
	p.db = must(pgx.Connect(t.Context(), dsn))
	t.Cleanup(func() { _ = p.db.Close(context.Background()) })
	file := app.Complete(must(platformfile.Parse(fmt.Appendf(nil, `
name: %s
kafka: {bootstrap: %q}
storage: {targets: [{name: main, dsn: %q}], trace_calls: true}
edge: {http: "127.0.0.1:0", grpc: "127.0.0.1:0", admin_api: true, trusted_proxies: [127.0.0.1], auth: {keys: %q}}
%s
`, p.name, p.log.Bootstrap, dsn, filepath.Join(dir, "keys.txt"), settings), "platform.yaml")))
	must(must(rollout.PrepareUpdate(t.Context(), p.log, file)).Apply(t.Context(), "test"))

	output := must(os.Create(p.logFile))
	logger := slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: level}))
	p.node = must(node.New(node.Config{Application: app, Platform: file, Roles: node.AllRoles(), Logger: logger}.WithTestTimeouts()))
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- p.node.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Errorf("the node has ended with %v:\n%s", err, must(os.ReadFile(p.logFile)))
		}
		_ = output.Close()
	})
	select {
	case <-p.node.Ready():
	case err := <-ended:
		ended <- err
		t.FailNow()
	}
	return p
}

// send returns the response to a request, and its body. header has pairs of a name and a value.
func (p *accountsPlatform) send(method, path string, body any, header ...string) (http.Response, string) {
	var encoded []byte
	if body != nil {
		encoded = must(json.Marshal(body))
	}
	request := must(http.NewRequestWithContext(p.t.Context(), method, "http://"+p.node.HTTPAddr()+path, bytes.NewReader(encoded)))
	request.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response := must(p.web.Do(request)) //nolint:bodyclose // the next line closes it
	defer response.Body.Close()
	return *response, string(must(io.ReadAll(response.Body)))
}

// staff returns a client of the application's own service.
func (p *accountsPlatform) staff() attemptsv1.AttemptServiceClient {
	conn := must(client.New(client.Config{
		Addrs: []string{p.node.GRPCAddr()}, Timeout: testkit.Timeout, Token: func() (string, error) { return p.apiKey, nil },
	}))
	p.t.Cleanup(conn.Close)
	return attemptsv1.NewAttemptServiceClient(conn)
}

// contents returns everything that the platform has written, by topic, table or file.
func (p *accountsPlatform) contents() map[string][]byte {
	ctx, all := p.t.Context(), map[string][]byte{"the log file": must(os.ReadFile(p.logFile))}
	admin, reader, decoder := must(kafka.NewAdmin(p.log)), must(kafka.NewReader(p.log)), must(zstd.NewReader(nil))
	defer admin.Close()
	defer reader.Close()
	defer decoder.Close()
	for topic, partitions := range must(admin.Topics(ctx)) {
		if !strings.Contains(topic, p.name) {
			continue
		}
		for n := range int32(partitions) {
			must(reader.ReadTo(ctx, logrecord.TopicPartition{Topic: topic, Partition: n}, kafka.OffsetBeginning,
				func(r logrecord.Record) error {
					text := fmt.Appendf(all["topic "+topic], "%s %s ", r.Key, r.Headers)
					all["topic "+topic] = appendExpanded(append(text, r.Value...), r.Value, decoder)
					return nil
				}))
		}
	}
	names := must(p.db.Query(ctx, "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND oid >= 16384"))
	for _, table := range must(pgx.CollectRows(names, pgx.RowTo[string])) {
		rows := must(p.db.Query(ctx, "SELECT * FROM "+table))
		for _, row := range must(pgx.CollectRows(rows, func(r pgx.CollectableRow) ([]any, error) { return r.Values() })) {
			for _, value := range row {
				raw, _ := value.([]byte)
				all["table "+table] = appendExpanded(fmt.Appendf(all["table "+table], "%s ", value), raw, decoder)
			}
		}
	}
	return all
}

// appendExpanded appends the contents of data if it is compressed, and otherwise those of any compressed field in it.
func appendExpanded(out, data []byte, decoder *zstd.Decoder) []byte {
	if plain, err := decoder.DecodeAll(data, nil); err == nil {
		return append(out, plain...)
	}
	if size, err := s2.DecodedLen(data); err == nil && size < 1<<20 {
		if plain, err := s2.Decode(nil, data); err == nil {
			return append(out, plain...)
		}
	}
	for len(data) > 0 {
		_, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		if kind == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(data)
			field, _ := protowire.ConsumeBytes(data[tag:])
			out = appendExpanded(out, field, decoder)
		}
		data = data[size:]
	}
	return out
}

// placesOf returns the places in contents that have a value, as it is or in hexadecimal.
func placesOf(contents map[string][]byte, value []byte) (places []string) {
	for _, place := range slices.Sorted(maps.Keys(contents)) {
		if bytes.Contains(contents[place], value) || bytes.Contains(contents[place], hex.AppendEncode(nil, value)) {
			places = append(places, place)
		}
	}
	return places
}

func TestAccountsKeepTheirSecrets(t *testing.T) {
	p := startAccounts(t, slog.LevelDebug, "routing: log") // every request and response passes through Kafka
	passwords := []string{"the first password", "a wrong guess", "the second password", "the third password", "typed into the name"}
	secrets := slices.Clone(passwords)
	var refresh string
	call := func(route string, body map[string]any, want int) {
		t.Helper()
		body["refresh_token"] = refresh
		response, text := p.send(http.MethodPost, "/auth/"+route, body, "Idempotency-Key", uuid.NewString())
		if response.StatusCode != want {
			t.Fatalf("%s: %s %s", route, response.Status, text)
		}
		var got map[string]any
		_ = json.Unmarshal([]byte(text), &got)
		for _, name := range []string{"access_token", "device_token", "refresh_token"} {
			if token, ok := got[name].(string); ok {
				parts := strings.Split(token, ".")
				secrets = append(secrets, parts[len(parts)-1])
				if name == "refresh_token" {
					refresh = token
					secrets = append(secrets, parts[1])
				}
			}
		}
	}
	link := func() string {
		token := <-p.links
		secrets = append(secrets, token[strings.LastIndex(token, ".")+1:])
		return token
	}
	const email = "ann@example.com"
	call("signup", map[string]any{"email": email, "password": passwords[0]}, http.StatusOK)
	call("confirm", map[string]any{"token": link(), "password": passwords[0]}, http.StatusOK)
	call("login", map[string]any{"email": email, "password": passwords[1]}, http.StatusForbidden)
	call("login", map[string]any{"email": email, "password": passwords[0]}, http.StatusOK)
	call("login", map[string]any{"name": passwords[4]}, http.StatusForbidden)
	call("refresh", map[string]any{}, http.StatusOK)
	call("change-password", map[string]any{"password": passwords[0], "new_password": passwords[2]}, http.StatusOK)
	call("send-reset", map[string]any{"email": email}, http.StatusOK)
	call("reset", map[string]any{"token": link(), "new_password": passwords[3]}, http.StatusOK)
	call("change-email", map[string]any{"password": passwords[3], "new_email": "next@example.com"}, http.StatusOK)
	link()
	call("signup", map[string]any{"email": "pending@example.com", "password": passwords[0]}, http.StatusOK)
	link()

	response, _ := p.send(http.MethodPost, "/auth/signup",
		map[string]any{"cookies": true, "name": "the last user", "password": passwords[0]})
	for _, c := range response.Cookies() {
		if !strings.HasPrefix(c.Name, "__Host-") || !c.Secure || !c.HttpOnly {
			t.Errorf("in production, a cookie is %v", c)
		}
	}
	if len(response.Cookies()) != 2 {
		t.Errorf("the cookies are %v", response.Cookies())
	}

	// The database applies whole cuts, so once it has the last account, it has the earlier transactions too.
	var contents map[string][]byte
	testkit.Eventually(t, "the search finds the last account", func() error {
		contents = p.contents()
		if places := placesOf(contents, []byte("the last user")); len(places) < 4 || !slices.Contains(places, "table user_account") {
			return fmt.Errorf("it is only in %q", places)
		}
		return nil
	})
	for _, password := range passwords {
		sum := sha256.Sum256([]byte(password))
		secrets = append(secrets, string(sum[:8]))
	}
	for _, secret := range secrets {
		if places := placesOf(contents, []byte(secret)); len(places) > 0 {
			t.Errorf("%q is in %q", secret, places)
		}
	}
	t.Run("an admin cannot reveal a hash", func(t *testing.T) { testHashIsNeverRevealed(t, p, refresh[:strings.Index(refresh, ".")]) })
}

func testHashIsNeverRevealed(t *testing.T, p *accountsPlatform, account string) {
	t.Helper()
	reveal := []string{"X-Api-Key", p.apiKey, "Rkcy-Reveal", "a test"}
	get := func(method, path string, body any) string {
		t.Helper()
		response, text := p.send(method, path, body, reveal...)
		if response.StatusCode != http.StatusOK {
			t.Errorf("%s: %s %s", path, response.Status, text)
		}
		for shift := range 3 { // bytes appear in base64, at any alignment
			encoded := base64.StdEncoding.EncodeToString([]byte("$argon2id$v=19$m=19456"[shift:]))
			if strings.Contains(text, "argon2") || strings.Contains(text, encoded[:16]) {
				t.Errorf("%s has returned a hash: %s", path, text)
				break
			}
		}
		return text
	}
	for _, prefix := range []string{"/v1/instances/user_account", "/v1/platform/instances/user_account"} {
		if text := get(http.MethodGet, prefix, nil); !strings.Contains(text, "ann@example.com") {
			t.Errorf("%s: %s", prefix, text)
		}
		for _, query := range []string{"filter=" + url.QueryEscape(`password_hash > "$"`), "order_by=password_hash"} {
			if response, text := p.send(http.MethodGet, prefix+"?"+query, nil, reveal...); response.StatusCode != http.StatusForbidden {
				t.Errorf("%s?%s: %s %s", prefix, query, response.Status, text)
			}
		}
	}
	if text := get(http.MethodGet, "/v1/platform/instances/user_mailbox", nil); !strings.Contains(text, "pending@example.com") {
		t.Errorf("the mailboxes are %s", text)
	}
	get(http.MethodPost, "/rkcy.edge.v1.ReadService/Read", map[string]any{"concern": "user_account", "keys": []string{account}})
	get(http.MethodGet, "/v1/platform/instances/user_account/"+account, nil)
	get(http.MethodGet, "/v1/platform/instances/user_account/"+account+"/history", nil)
	history := get(http.MethodGet, "/v1/platform/transactions:search?concern=user_account", nil)
	history += get(http.MethodGet, "/v1/platform/transactions:search?concern=user_mailbox", nil)
	found := regexp.MustCompile(`"(?:txn_)?id": ?"([0-9a-f-]{36})"`).FindAllStringSubmatch(history, -1)
	for _, id := range found {
		get(http.MethodGet, "/v1/platform/transactions/"+id[1], nil)
		get(http.MethodGet, "/v1/transactions/"+id[1], nil)
	}
	if len(found) < 8 {
		t.Errorf("the history has only %d transactions", len(found))
	}
	must(p.staff().Count(t.Context(), &attemptsv1.Guarded{Id: "a", PasswordHash: "$argon2id$"}))
	get(http.MethodPost, "/attempts.v1.AttemptService/ReadGuarded", map[string]any{"id": "a"})
}

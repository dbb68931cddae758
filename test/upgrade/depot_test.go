package upgrade

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/release"
)

// buildReleasedDepot builds testdata/depot with a release.
func buildReleasedDepot(t *testing.T, r release.Release) string {
	t.Helper()
	dir := workDir(t, r, "depot-before")
	copyPrograms(t, r, dir)
	if r.Version == "0.1.0" { // only this release can store a schedule without the setting
		file := filepath.Join(dir, "depot/platform.yaml")
		writeFile(t, file, strings.Replace(readFile(t, file), "    missed: once\n", "", 1))
	}
	return buildDepot(t, dir, r.Program(t, "cmd/rkcy"))
}

// buildTodaysDepot builds testdata/depot with today's code, after the upgrade steps. It can follow any release, because
// the latest one's project has the migrations of all earlier ones.
func buildTodaysDepot(t *testing.T) string {
	t.Helper()
	dir := upgradedPrograms(t, release.Latest(), "depot-after")
	requireToday(t, filepath.Join(dir, "depot"))
	return buildDepot(t, dir, childproc.Build(t, "cmd/rkcy"))
}

func buildDepot(t *testing.T, programs, rkcy string) string {
	t.Helper()
	dir := filepath.Join(programs, "depot")
	// The tables of accounts come from the new project. Only its first migration is for its own Concern.
	migrations, err := filepath.Glob(filepath.Join(programs, "project/db/migrations/*.sql"))
	check(t, err)
	for _, file := range migrations[1:] {
		writeFile(t, filepath.Join(dir, "migrations", filepath.Base(file)), readFile(t, file))
	}
	release.Run(t, dir, rkcy, "gen")
	release.Run(t, dir, "go", "build", "-buildvcs=false", "-ldflags=-s", "-o", "depot")
	return filepath.Join(dir, "depot")
}

// depot is a production deployment of testdata/depot. The tests reach it only as its users and operators do.
type depot struct {
	t *testing.T
	// program serves, and runs the commands.
	program          string
	name, kafka, dsn string
	// dir has the keys, the backup and the mail.
	dir    string
	server *process
	url    string
	admin  http.Header
}

func newDepot(t *testing.T, program string) *depot {
	t.Helper()
	d := &depot{t: t, program: program, kafka: kafkatest.Broker(t), name: kafkatest.Name(t, "depot"), dir: t.TempDir()}
	d.replaceDatabase()
	writeFile(t, filepath.Join(d.dir, "accounts.key"), rand.Text()+rand.Text())
	d.run("platform key admin --role admin --auth-keys keys.txt --out admin.key")
	d.admin = http.Header{"X-Api-Key": {strings.TrimSpace(readFile(t, d.dir, "admin.key"))}}
	d.deploy(program)
	return d
}

func (d *depot) replaceDatabase() { d.dsn = devpostgres.Test(d.t).NewDatabase(d.t) }

// deploy follows docs/guide/releases.md, with the previous program stopped.
func (d *depot) deploy(program string) {
	d.t.Helper()
	d.program = program
	d.run("db migrate")
	d.run("platform update")
	d.start()
}

func (d *depot) start() {
	d.t.Helper()
	d.server, d.url = serve(d.t, d.runCommand())
}

func (d *depot) runCommand() *exec.Cmd {
	return d.command("run --set edge.http=127.0.0.1:0 --set edge.auth.keys=keys.txt --session-timeout 10s")
}

func (d *depot) command(line string) *exec.Cmd {
	cmd := exec.Command(d.program, strings.Fields(line)...)
	cmd.Dir = d.dir
	cmd.Env = append(os.Environ(),
		"RKCY_NAME="+d.name, "RKCY_KAFKA_BOOTSTRAP="+d.kafka, "RKCY_POSTGRES_DSN="+d.dsn, "ACCOUNTS_KEY_FILE=accounts.key")
	return cmd
}

// shows returns an error unless a command succeeds, and prints all the words.
func (d *depot) shows(line string, words ...string) error {
	out, err := d.command(line).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	for _, word := range words {
		if !bytes.Contains(out, []byte(word)) {
			return fmt.Errorf("%s: the output lacks %q:\n%s", line, word, out)
		}
	}
	return nil
}

func (d *depot) run(line string) {
	d.t.Helper()
	check(d.t, d.shows(line))
}

// await repeats a command until it prints all the words.
func (d *depot) await(line string, words ...string) {
	d.t.Helper()
	testkit.Eventually(d.t, line, func() error { return d.shows(line, words...) })
}

// object is a JSON object.
type object = map[string]any

// response is what an edge has answered.
type response struct {
	status int
	header http.Header
	body   string
}

func (r response) String() string { return fmt.Sprint(r.status, " ", r.body) }

func (r response) decode(into any) error {
	if r.status != http.StatusOK {
		return fmt.Errorf("the response is %v", r)
	}
	return json.Unmarshal([]byte(r.body), into)
}

// post sends JSON. A path without a slash in front names a method of the depot.
func (d *depot) post(path string, body object, headers ...http.Header) response {
	d.t.Helper()
	if !strings.HasPrefix(path, "/") {
		path = "/depot.v1.DepotService/" + path
	}
	return postJSON(d.t, d.url+path, body, headers...)
}

func postJSON(t testing.TB, url string, body object, headers ...http.Header) response {
	t.Helper()
	text, err := json.Marshal(body)
	check(t, err)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, bytes.NewReader(text))
	check(t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Connect-Timeout-Ms", fmt.Sprint(testkit.Timeout.Milliseconds()))
	for _, header := range headers {
		for key, values := range header {
			request.Header[key] = values
		}
	}
	answer, err := http.DefaultClient.Do(request)
	check(t, err)
	defer answer.Body.Close()
	text, err = io.ReadAll(answer.Body)
	check(t, err)
	return response{answer.StatusCode, answer.Header, string(text)}
}

// call is like post, and requires a success.
func (d *depot) call(path string, body object, headers ...http.Header) response {
	d.t.Helper()
	r := d.post(path, body, headers...)
	if r.status/100 != 2 {
		d.t.Fatalf("%s %v: %v", path, body, r)
	}
	return r
}

// async makes an edge respond as soon as a request is in the log.
func async() http.Header { return http.Header{"Prefer": {"respond-async"}} }

func payment(from, to string, amount, delaySeconds int) object {
	return object{"from": from, "to": to, "amount": amount, "delay_seconds": delaySeconds}
}

// createWallet creates a wallet whose label is its key.
func (d *depot) createWallet(id string, owner login, balance int) {
	d.t.Helper()
	d.call("CreateWallet", object{"id": id, "label": id, "town": "bath", "owner": owner.User.ID, "balance": balance}, d.admin)
}

// rows returns the balances of all wallets and safes in the database.
func (d *depot) rows() map[string]int {
	d.t.Helper()
	conn, err := pgx.Connect(d.t.Context(), d.dsn)
	check(d.t, err)
	defer conn.Close(d.t.Context())
	var balances map[string]int
	const query = "SELECT json_object_agg(id, balance) FROM (SELECT id, balance FROM wallet UNION ALL SELECT id, balance FROM safe) b"
	check(d.t, conn.QueryRow(d.t.Context(), query).Scan(&balances))
	return balances
}

// login is the response to a sign-up or a login.
type login struct {
	User         struct{ ID string }
	AccessToken  string `json:"access_token"`
	RefreshToken string `json:"refresh_token"`
}

func (l login) header() http.Header { return http.Header{"Authorization": {"Bearer " + l.AccessToken}} }

const password = "seven blue kettles"

// enter calls the route signup, confirm or login.
func (d *depot) enter(route, field, value string) (l login) {
	d.t.Helper()
	check(d.t, d.call("/auth/"+route, object{field: value, "password": password}).decode(&l))
	return l
}

// signUpByEmail creates an account with an address, and opens the link in its mail if the account needs that.
func (d *depot) signUpByEmail(address string) login {
	d.t.Helper()
	l := d.enter("signup", "email", address)
	if l.AccessToken != "" { // release 0.1.0 creates the account at once
		return l
	}
	var token string
	testkit.Until(d.t, "the link has been sent", func() (found bool) {
		mail, _ := os.ReadFile(filepath.Join(d.dir, address)) // it may not exist yet
		_, token, found = strings.Cut(string(mail), "#confirm=")
		return found
	})
	return d.enter("confirm", "token", token)
}

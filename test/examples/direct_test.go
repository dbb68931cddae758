package examples

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Each example runs with its own platform file and with authentication. Once its rows are cached, nine of ten transactions
// must end in a direct run. Sagas never do, so the loads have none.
func TestExamplesRunDirectly(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*example) round{
		"rpg": playGame, "shop": fillCarts, "exchange": placeOrders, "tickets": reserveSeats, "tpcc": runTerminals,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startExample(t, name)
			load := prepare(e)
			rounds := 100
			if testing.Short() {
				rounds = 15
			}
			// A new row needs the database until the keys of its table have been scanned, which can outlast many rounds.
			testkit.Eventually(t, "the caches are warm", func() error {
				if paths, total := e.count(load, rounds); 10*(paths["uncached"]+paths["skipped"]) > total {
					return fmt.Errorf("transactions by path: %v", paths)
				}
				return nil
			})
			paths, total := e.count(load, rounds)
			share := 100 * float64(paths["direct"]) / float64(total)
			t.Logf("%.1f%% of %d transactions have run directly: %v", share, total, paths)
			if share < 90 {
				t.Error("want at least 90%")
			}
		})
	}
}

// exampleUsers is the number of users who send requests at the same time.
const exampleUsers = 6

// round sends a few requests of the user with the given number.
type round func(ctx context.Context, user int) error

// example is a running example program with its clients.
type example struct {
	t       *testing.T
	process *programtest.Process
	staff   *client.Client
	users   []*client.Client
}

const exampleIssuer = "id"

// userName returns the name by which an application knows a user.
func userName(user int) string { return fmt.Sprint(exampleIssuer, "|user", user) }

func startExample(t *testing.T, name string) *example {
	s := programtest.NewBareServers(t)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	file, err := os.ReadFile(filepath.Join("../../examples", name, "platform.yaml"))
	s.Require(err)
	s.WriteFile(strings.Replace(string(file), "name: "+name, "name: "+s.Name, 1))

	public, private, err := ed25519.GenerateKey(nil)
	s.Require(err)
	keySet := filepath.Join(t.TempDir(), "jwks.json")
	s.Require(os.WriteFile(keySet, fmt.Appendf(nil, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`,
		base64.RawURLEncoding.EncodeToString(public)), 0o600))
	const url, audience = "http://localhost", "examples" // only a name, because the keys are in a file
	issuers := fmt.Sprintf("edge.auth.issuers=[{url: %q, name: %s, audience: %s, jwks: %q, roles: {staff: admin}}]",
		url, exampleIssuer, audience, keySet)

	e := &example{t: t}
	e.process = programtest.LaunchProgram(t, buildExample(t, name), append(s.Env(), accountsEnv(t)...), "-f", s.File, "--update",
		"--metrics-listen", "127.0.0.1:0", "--set", issuers,
		"--set", `edge.callers=[{caller: "user:*", budget_ms: 0}]`, // a busy machine would exhaust the budgets
	).AwaitReady()
	connect := func(subject, role string) *client.Client {
		claims := jwt.MapClaims{"iss": url, "aud": audience, "sub": subject, "role": role, "exp": time.Now().Add(time.Hour).Unix()}
		token, err := jwt.NewWithClaims(jwt.SigningMethodEdDSA, claims).SignedString(private)
		s.Require(err)
		c, err := client.New(client.Config{
			Addrs: []string{e.process.Addresses.GRPC}, Timeout: programtest.Patience,
			Token: func() (string, error) { return token, nil },
		})
		s.Require(err)
		t.Cleanup(c.Close)
		return c
	}
	e.staff = connect("staff", "staff")
	for user := range exampleUsers {
		e.users = append(e.users, connect(fmt.Sprint("user", user), ""))
	}
	return e
}

// accountsEnv returns the settings without which the box office refuses to start. Nobody signs up, so it sends no mail.
func accountsEnv(t *testing.T) []string {
	keyFile := filepath.Join(t.TempDir(), "accounts.key")
	if err := os.WriteFile(keyFile, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	return []string{
		"ACCOUNTS_KEY_FILE=" + keyFile, "PUBLIC_URL=http://localhost",
		fmt.Sprint("SMTP_ADDR=127.0.0.1:", childproc.ReservePort(t)), "SMTP_FROM=tickets@example.com",
	}
}

func buildExample(t *testing.T, name string) string {
	if name == "rpg" { // the other tests of this package run the same file
		return programtest.BuildRPG(t)
	}
	return childproc.Build(t, "examples/"+name)
}

// require stops the test if a request has failed.
func (e *example) require(_ any, err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatal(err)
	}
}

// repeat makes all users run a number of rounds at the same time.
func (e *example) repeat(load round, rounds int) {
	e.t.Helper()
	group, ctx := errgroup.WithContext(e.t.Context())
	for user := range exampleUsers {
		group.Go(func() error {
			for range rounds {
				if err := load(ctx, user); err != nil {
					return err
				}
			}
			return nil
		})
	}
	e.require(nil, group.Wait())
}

// count is like repeat, and returns the number of transactions, by path and in all.
func (e *example) count(load round, rounds int) (paths map[string]int, total int) {
	e.t.Helper()
	before := e.startsByPath()
	e.repeat(load, rounds)
	testkit.Eventually(e.t, "the worker has published its statistics", func() error {
		paths, total = e.startsByPath(), 0
		for path := range paths {
			paths[path] -= before[path]
			total += paths[path]
		}
		if total < rounds*exampleUsers { // each round has a transaction
			return fmt.Errorf("only %d transactions", total)
		}
		return nil
	})
	return paths, total
}

var startsMetric = regexp.MustCompile(`(?m)^rkcy_transactions_started_total\{.*path="(\w+)".*\} (\S+)$`)

// startsByPath returns the values of rkcy_transactions_started_total.
func (e *example) startsByPath() map[string]int {
	e.t.Helper()
	response, err := http.Get("http://" + e.process.Addresses.Metrics + "/metrics")
	e.require(nil, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	e.require(nil, err)
	paths := map[string]int{}
	for _, match := range startsMetric.FindAllSubmatch(text, -1) {
		n, err := strconv.ParseFloat(string(match[2]), 64)
		e.require(nil, err)
		paths[string(match[1])] += int(n)
	}
	return paths
}

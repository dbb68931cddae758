package guide

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/examples/recipes"
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// unsignedStore returns what it would sign.
type unsignedStore struct{}

func (unsignedStore) UploadLink(_ context.Context, name string, size int64, _ time.Duration) (string, error) {
	return fmt.Sprint("PUT ", name, " ", size), nil
}

func (unsignedStore) DownloadLink(_ context.Context, name string, _ time.Duration) (string, error) {
	return "GET " + name, nil
}

// exportSeries sends 50 MB from a single query, as it reads the rows.
func exportSeries(runner txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := postgres.ReaderOf(runner).Read(r.Context(), storage.Eventual, func(tx postgres.Tx) error {
			rows, _ := tx.Query(r.Context(), "SELECT repeat('x', 999) FROM generate_series(1, 50000)")
			var line string
			_, err := pgx.ForEachRow(rows, []any{&line}, func() error {
				_, err := fmt.Fprintln(w, line)
				return err
			})
			return err
		})
		if err != nil {
			edge.WriteError(w, r, err)
		}
	})
}

func TestFileRecipes(t *testing.T) {
	app := creditsApplication(nil)
	tables := must(os.ReadFile(root + "/examples/recipes/proto/credits/v1/credits.rkcy.sql"))
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: append([]byte("-- +goose Up\n"), tables...)}}
	credits := &app.Services[0]
	recipes.ServeFiles(credits, unsignedStore{})
	credits.Routes = append(credits.Routes,
		service.Route{Pattern: "GET /series", EndUsers: true, MaxResponseBytes: 100 << 20, Handler: exportSeries})
	p := platformtest.Start(t, platformtest.Config{
		Application: app, Partitions: 1, DSN: platformtest.Database(t), RequireCredentials: true,
	})
	for _, name := range []string{"ann", "bob"} {
		must(txn.Do(t.Context(), p, pb.AccountCreate(&pb.Account{Id: name})))
		for _, month := range []string{"1", "2"} {
			must(txn.Do(t.Context(), p, pb.StatementCreate(&pb.Statement{Id: name + month, Account: name, Pdf: []byte("pdf")})))
		}
	}
	// This read waits for the rows. It also shows that a route learns for how long it holds a connection.
	var events []string
	watched := txnctx.WithQueryHook(t.Context(), func() func() {
		events = append(events, "taken")
		return func() { events = append(events, "released") }
	})
	if err := p.Read(watched, storage.Acknowledged, func(postgres.Tx) error { return nil }); err != nil || len(events) != 2 {
		t.Fatalf("the hook has seen %v: %v", events, err)
	}

	id := uuid.NewString()
	for _, c := range []struct{ user, verb, path, want string }{
		{"ann", "POST", "/files/" + id + "?size=5", "200 PUT users/616e6e/" + id + " 5"},
		{"bob", "GET", "/files/" + id, "200 GET users/626f62/" + id},
		{"bob", "GET", "/files/..%2F616e6e%2F" + id, "400"},
		{"ann", "POST", "/files/" + id + "?size=999999999", "400"},
		{"ann", "GET", "/statements.csv", "200 \uFEFFann1,3\nann2,3\n"},
		{"bob", "GET", "/series", "200 " + strings.Repeat(strings.Repeat("x", 999)+"\n", 50_000)},
	} {
		request := must(http.NewRequestWithContext(t.Context(), c.verb, p.HTTP()+c.path, nil))
		request.Header.Set("Authorization", "Bearer "+p.Token(auth.Principal{Name: c.user}))
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		got := strconv.Itoa(response.StatusCode)
		if response.StatusCode == http.StatusOK {
			got += " " + string(body)
		}
		if got != c.want || err != nil {
			t.Errorf("%s %s: got %.200q, %v; want %.200q", c.verb, c.path, got, err, c.want)
		}
	}
}

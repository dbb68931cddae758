package recipes

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file has the code of docs/guide/files.md.

// Store signs links to an object store. With the AWS SDK, its methods call PresignPutObject and PresignGetObject.
type Store interface {
	UploadLink(ctx context.Context, name string, size int64, valid time.Duration) (string, error)
	DownloadLink(ctx context.Context, name string, valid time.Duration) (string, error)
}

// ServeFiles gives a service the routes for files.
func ServeFiles(credits *service.Definition, store Store) {
	credits.Routes = []service.Route{
		{Pattern: "/files/{id}", EndUsers: true, Handler: fileLinks(store)},
		{Pattern: "GET /statements.csv", EndUsers: true, MaxResponseBytes: 100 << 20, Handler: exportStatements},
	}
}

func fileLinks(store Store) func(txn.Runner) http.Handler {
	link := func(r *http.Request) (string, error) {
		user, _ := auth.PrincipalFrom(r.Context())
		id, err := uuid.Parse(r.PathValue("id"))
		if err != nil {
			return "", txn.Errorf(errcode.InvalidArgument, "the id of a file must be a UUID")
		}
		name := fmt.Sprintf("users/%x/%s", user.Name, id) // a user can name only its own files
		if r.Method != http.MethodPost {
			return store.DownloadLink(r.Context(), name, 5*time.Minute)
		}
		size, err := strconv.ParseInt(r.FormValue("size"), 10, 64)
		if err != nil || size < 1 || size > 100<<20 {
			return "", txn.Errorf(errcode.InvalidArgument, "a file can have up to 100 MiB")
		}
		return store.UploadLink(r.Context(), name, size, 5*time.Minute)
	}
	return func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			url, err := link(r)
			if err != nil {
				edge.WriteError(w, r, err)
				return
			}
			_, _ = io.WriteString(w, url)
		})
	}
}

func exportStatements(runner txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		user, _ := auth.PrincipalFrom(ctx)
		file := edge.NewCSVWriter(w) // keeps a spreadsheet from running a cell as a formula
		for after := ""; ; {
			var page [][]string
			err := postgres.ReaderOf(runner).Read(ctx, storage.Eventual, func(tx postgres.Tx) (err error) {
				const query = "SELECT ARRAY[id, length(pdf)::text] FROM statement WHERE account = $1 AND id > $2 ORDER BY id LIMIT 5000"
				rows, _ := tx.Query(ctx, query, user.Name, after) // CollectRows reports the error
				page, err = pgx.CollectRows(rows, pgx.RowTo[[]string])
				return err
			})
			if err == nil {
				err = file.WriteAll(page)
			}
			if err != nil {
				edge.WriteError(w, r, err)
				return
			}
			if len(page) == 0 {
				return
			}
			after = page[len(page)-1][0]
		}
	})
}

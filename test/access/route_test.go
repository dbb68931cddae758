package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// act is the handler of a route that performs the action in its path on the instance whose key is the body.
func act(runner txn.Runner) http.Handler {
	perform := func(ctx context.Context, action, id string) (string, error) {
		create := func(ctx context.Context, id string) (string, error) {
			step := officev1.LedgerCreate(&officev1.Ledger{Id: id, Entry: txnctx.CallerOf(ctx).ID})
			ledger, err := txn.Do(ctx, runner, step.Trusted().Final())
			return "created by " + ledger.GetEntry(), err
		}
		switch action {
		case "read":
			note, err := txn.Do(ctx, runner, officev1.NoteRead(id).AsCaller())
			return note.GetText(), err
		case "read-unmarked":
			note, _ := txn.Do(ctx, runner, officev1.NoteRead(id)) // the edge must not let it succeed
			return note.GetText(), nil
		case "raise":
			_, err := txn.Do(ctx, runner, officev1.OfficeNegotiate(&officev1.Ref{Id: id}))
			return "", err
		case "break":
			return "", errors.New(staffMarker)
		case "detach":
			return create(context.Background(), id)
		case "create":
			return create(ctx, id)
		}
		if _, err := create(ctx, id); err != nil {
			return "", err
		}
		if action == "create-twice" {
			return create(ctx, id+"-second")
		}
		return "", txn.Errorf(errcode.ResourceExhausted, "try again")
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, _ := io.ReadAll(r.Body)
		text, err := perform(r.Context(), r.PathValue("action"), string(id))
		if err != nil {
			edge.WriteError(w, r, err)
			return
		}
		_, _ = io.WriteString(w, text)
	})
}

// officeWithRoutes serves act to each audience. It takes tokens with the scheme "Token", and bans one user.
func officeWithRoutes() platform.Application {
	app := officeApplication()
	app.Services[0].Routes = []service.Route{
		{Pattern: "POST /staff/{action}", Handler: act},
		{Pattern: "POST /users/{action}", EndUsers: true, Handler: act},
		{Pattern: "POST /anyone/{action}", Anonymous: true, Handler: act},
		{Pattern: "POST /secret/{action}", Anonymous: true, Password: true, Handler: act},
		{Pattern: "POST /public/{action}", Public: true, Handler: act},
	}
	app.Wrap = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Token "); ok {
				r.Header.Set("Authorization", "Bearer "+token)
			}
			next.ServeHTTP(w, r)
		})
	}
	app.Interceptors = append(app.Interceptors, func(
		ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler,
	) (any, error) {
		if p, _ := auth.PrincipalFrom(ctx); p.Name == "banned" {
			return nil, txn.Errorf(errcode.PermissionDenied, "you are banned")
		}
		return next(ctx, in)
	})
	return app
}

// post calls a route as who. It fails the test unless the response has the wanted status and text, and no marker that
// who may not see.
func (w *world) post(t *testing.T, who caller, path, body, key string, status int, text string) http.Header {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, w.HTTP()+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if who.token != "" {
		request.Header.Set("Authorization", "Token "+who.token)
	}
	if key != "" {
		request.Header.Set("Idempotency-Key", key)
	}
	response, err := w.transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	got, _ := io.ReadAll(response.Body)
	if response.StatusCode != status || !strings.Contains(string(got), text) {
		t.Errorf("%s %q as %s: got %d %s, want %d %s", path, body, who.label, response.StatusCode, got, status, text)
	}
	for _, marker := range []string{ownerMarker, tenantMarker, staffMarker} {
		if strings.Contains(string(got), marker) && !who.sees(marker) {
			t.Errorf("%s: %s has received %s", path, who.label, got)
		}
	}
	return response.Header
}

func TestRoutes(t *testing.T) {
	w := start(t, platformtest.Config{Application: officeWithRoutes()}, "alice")
	run(w, officev1.NoteCreate(newNote("key1")))
	run(w, officev1.ProfileCreate(newProfile("key1")))
	anonymous := w.callers[0]

	t.Run("each caller runs as itself", func(t *testing.T) {
		for i, who := range w.callers {
			for _, audience := range []string{"staff", "users", "anyone", "public"} {
				status, text := http.StatusOK, "created by jwt:"+who.Name
				switch {
				case audience == "public":
					text = "created by "
				case who.token == "" && audience == "anyone":
					text = "created by anonymous"
				case who.token == "":
					status, text = http.StatusUnauthorized, ""
				case who.EndUser() && audience == "staff", who.Role == auth.Viewer:
					status, text = http.StatusForbidden, ""
				}
				id := fmt.Sprint(audience, i)
				w.post(t, who, "/"+audience+"/create", id, "", status, text)
				_, err := txn.Do(t.Context(), w, officev1.LedgerRead(id))
				if (err == nil) != (status == http.StatusOK) {
					t.Errorf("%s as %s: reading the instance: %v", audience, who.label, err)
				}
			}
		}
		w.post(t, caller{label: "a forger", token: "forged"}, "/anyone/create", "forged", "", http.StatusUnauthorized, "")
		banned := caller{label: "a banned user", token: w.Token(auth.Principal{Name: "banned"})}
		w.post(t, banned, "/anyone/create", "banned", "", http.StatusForbidden, "you are banned")
		w.post(t, w.other, "/users/detach", "detached", "", http.StatusInternalServerError, "")
	})

	t.Run("steps and errors reveal nothing", func(t *testing.T) {
		w.post(t, w.owner, "/anyone/read", "key1", "", http.StatusOK, ownerMarker)
		for _, who := range []caller{anonymous, w.other, w.outsider} {
			w.post(t, who, "/anyone/read", "key1", "", http.StatusNotFound, "")
			w.post(t, who, "/anyone/read-unmarked", "key1", "", http.StatusNotFound, "")
			w.post(t, who, "/anyone/raise", "key1", "", http.StatusBadRequest, "")
			w.post(t, who, "/anyone/break", "", "", http.StatusInternalServerError, "error_id")
			w.post(t, who, "/public/break", "", "", http.StatusInternalServerError, "error_id")
		}
	})

	t.Run("a key makes one write", func(t *testing.T) {
		for i, who := range []caller{w.owner, anonymous} {
			id, key := fmt.Sprint("keyed", i), uuid.NewString()
			first := w.post(t, who, "/anyone/create", id, key, http.StatusOK, "created")
			again := w.post(t, who, "/anyone/create", id, key, http.StatusOK, "created")
			if again.Get("Idempotent-Replayed") != "true" || again.Get("Rkcy-Txn-Id") != first.Get("Rkcy-Txn-Id") {
				t.Errorf("%s: the headers are %v, and then %v", who.label, first, again)
			}
			w.post(t, who, "/anyone/create", id+"-other", key, http.StatusBadRequest, "idempotency_key")
			w.post(t, who, "/anyone/create?other", id, key, http.StatusBadRequest, "idempotency_key")
			w.post(t, w.outsider, "/anyone/create", id, key, http.StatusConflict, "") // it gets no stored response
		}
		w.post(t, anonymous, "/anyone/create", "guessable", "1", http.StatusBadRequest, "UUID")
		w.post(t, anonymous, "/public/create", "hook", "1", http.StatusOK, "created")
		w.post(t, anonymous, "/public/create", "hook", "1", http.StatusConflict, "")
	})

	// If the fingerprint covered the password, the second request would be refused as a different one.
	t.Run("a password is not in the fingerprint", func(t *testing.T) {
		for i, target := range []string{"/secret/create?pin=", "/anyone/create?password="} {
			id, key := fmt.Sprint("secret", i), uuid.NewString()
			w.post(t, anonymous, target+"1234", id, key, http.StatusOK, "created")
			w.post(t, anonymous, target+"4321", id, key, http.StatusBadRequest, `"outcome":"kept"`)
		}
	})

	t.Run("a request has one write", func(t *testing.T) {
		w.post(t, w.owner, "/users/create-twice", "twice", "", http.StatusInternalServerError, "")
		if _, err := txn.Do(t.Context(), w, officev1.LedgerRead("twice-second")); txn.CodeOf(err) != errcode.NotFound {
			t.Errorf("reading the second instance: %v", err)
		}
		w.post(t, anonymous, "/public/create-twice", "public-twice", "", http.StatusOK, "created")
		// A 429 would tell the client that nothing has happened.
		w.post(t, w.owner, "/users/create-and-fail", "failed", "", http.StatusServiceUnavailable, "may have taken effect")
	})
}

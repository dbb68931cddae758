package accountstest

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Password is the password of every user that SignUp creates.
const Password = "a password for tests"

// Form is what a user enters to sign up. It needs an address or a name.
type Form struct {
	// Email is the user's address.
	Email string
	// Name is the name with which the user can log in.
	Name string
	// Details is passed to accounts.Config.OnSignUp.
	Details map[string]string
}

// Login is a user who is logged in.
type Login struct {
	// User describes the account.
	User accounts.User `json:"user"`
	// Token is the access token, for use with Clients.As or as a bearer token. It expires after ten minutes of the
	// platform's clock. A test that advances the clock further can pass User.ID to Platform.Token instead.
	Token string `json:"access_token"`
}

// SignUp creates an account through the platform's edge, so that accounts.Config.OnSignUp runs. It confirms the address,
// if there is one, and fails the test if the sign-up is refused.
func SignUp(t testing.TB, p *platformtest.Platform, form Form) Login {
	t.Helper()
	login := post(t, p, "signup", map[string]any{"email": form.Email, "name": form.Name, "details": form.Details, "password": Password})
	if login.Token != "" {
		return login
	}
	return post(t, p, "confirm", map[string]any{"token": replaceLink(t, p, form.Email), "password": Password})
}

// replaceLink gives the latest sign-up of an address a new link, and returns its token. The mailed one is stored nowhere.
func replaceLink(t testing.TB, p *platformtest.Platform, email string) string {
	t.Helper()
	key := address.Key(strings.TrimSpace(email))
	box, err := txn.Do(t.Context(), p, pb.MailboxRead(key))
	check(t, err)
	if len(box.GetSignUps()) == 0 {
		t.Fatalf("sign-up: %s already has an account", email)
	}
	secret := rand.Text()
	sum := sha256.Sum256([]byte(secret))
	box.SignUps[len(box.GetSignUps())-1].Link = sum[:16]
	_, err = txn.Do(t.Context(), p, pb.MailboxUpdate(box, txn.AllFields))
	check(t, err)
	return "new." + base64.RawURLEncoding.EncodeToString([]byte(key)) + "." + secret
}

func post(t testing.TB, p *platformtest.Platform, route string, fields map[string]any) Login {
	t.Helper()
	body, err := json.Marshal(fields)
	check(t, err)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, p.HTTP()+"/auth/"+route, bytes.NewReader(body))
	check(t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer func() { _ = response.Body.Close() }()
	body, err = io.ReadAll(response.Body)
	check(t, err)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("sign-up: %s: %s", response.Status, body)
	}
	var login Login
	check(t, json.Unmarshal(body, &login))
	return login
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("sign-up: %v", err)
	}
}
